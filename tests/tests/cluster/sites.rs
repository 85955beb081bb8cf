//! Workers that accept no connections, and hosts with only IPv6. Each test has its own cluster.

use crate::{
    examples::{copy, follow, split, stand_in},
    fixture::{sh, sh_fails, sh_until},
};
use anyhow::ensure;
use shoal_common::effort::short_or_long;
use shoal_tests::{
    Access::{self, Beside, DoubleNat, Ipv6Only, Nat, NoUdp, Public, RandomNat},
    Node, RunningTask, Segment, Sites, WEB_IMAGE, address, earlier_program, http_get,
    in_network_of, patiently, wait_for, web_image,
};
use std::{
    fs,
    net::{TcpListener, TcpStream},
    path::Path,
    thread::sleep,
    time::Duration,
};

const MANUAL: &str = include_str!("../../../docs/examples/home-server/README.md");
const COPIES: &str = "shoal volume ls --cluster --format '{{.Name}} {{.Node}} {{.State}}'";
const FEED_NODES: &str = "shoal service ps -f desired-state=running --format '{{.Node}}' blog_feed";
/// Travels in requests and volumes, and must not be readable on the way.
const PAYLOAD: &str = "only-for-the-two-ends";
/// The first node is the manager, and so the relay.
const MATRIX: [Access; 8] = [Public, Nat, Beside(1), Nat, RandomNat, DoubleNat, Ipv6Only, NoUdp];

fn swarm(access: &[Access]) -> Sites {
    let sites = Sites::start(access).unwrap();
    sites.form(access.len()).unwrap();
    sites
}

/// Runs a task on each node, and returns them by node. Only the first node has the image.
fn everywhere(sites: &Sites) -> Vec<RunningTask> {
    fs::write(sites.node(0).data_root().join("web.tar"), web_image().unwrap()).unwrap();
    sh(
        sites.node(0),
        &format!(
            "shoal load -i web.tar; shoal network create -d overlay app
         shoal service create -d --name web --mode global --network app {WEB_IMAGE}"
        ),
    );
    let mut tasks = sites.wait_for_tasks("web", sites.nodes().len(), patiently()).unwrap();
    tasks.sort_by_key(|task| task.node);
    tasks
}

fn request(from: &RunningTask, to: &RunningTask) {
    let (_, address) = to.addresses[0];
    let url = format!("http://{address}/?{PAYLOAD}");
    let what = format!("a request from node{} to node{}", from.node + 1, to.node + 1);
    let response = wait_for(&what, patiently(), || in_network_of(from.pid, || http_get(&url))?);
    assert_eq!(response.unwrap().status, 200, "{what}");
}

/// Runs a command in a task through a manager.
fn exec(sites: &Sites, manager: usize, task: &RunningTask) {
    let command = format!("shoal service exec {} hostname", task.id);
    sh_until(sites.node(manager), &command, &task.container[..12]);
}

/// Moves a new volume between each pair of nodes, all at the same time.
fn move_volumes(sites: &Sites, pairs: &[[usize; 2]]) {
    let manager = sites.node(0);
    let all = || pairs.iter().map(|pair| pair.map(|index| sites.node(index)));
    for [from, to] in all() {
        let name = format!("{}-{}", from.name(), to.name());
        sh(from, &format!("shoal volume create {name}; echo {PAYLOAD} >volumes/{name}/_data/file"));
    }
    for [from, to] in all() {
        let name = format!("{}-{}", from.name(), to.name());
        sh_until(manager, COPIES, &format!("{name} {}", from.name()));
        sh(manager, &format!("shoal volume move -d {name} {}", to.name()));
    }
    for [from, to] in all() {
        let name = format!("{}-{}", from.name(), to.name());
        sh_until(manager, COPIES, &format!("{name} {} current", to.name()));
        assert_eq!(sh(to, &format!("cat volumes/{name}/_data/file")), PAYLOAD);
    }
}

/// The kind of path from a node of [`MATRIX`] to an earlier one.
fn best_path(from: Access, to: Access, to_index: usize) -> &'static str {
    match [from, to] {
        [NoUdp, _] => "tls",
        [_, Public] => "direct",
        [Beside(other), _] if other == to_index => "lan",
        [RandomNat | Ipv6Only, _] | [_, RandomNat] => "relayed",
        _ => "direct",
    }
}

fn wait_for_path(sites: &Sites, [from, to]: [usize; 2], kind: &str) {
    wait_for(&format!("a {kind} path from node{}", from + 1), patiently(), || {
        let path = sites.path(from, to)?;
        ensure!(path["Path"] == kind, "{path}");
        Ok(())
    })
    .unwrap();
}

fn assert_relay_is_shown(node: &Node) {
    sh_until(node, "shoal overlay ls", "relayed via node1");
    let config =
        serde_json::json!({ "data-root": node.data_root(), "exec-root": node.exec_root() });
    fs::write(node.data_root().join("doctor.json"), config.to_string()).unwrap();
    sh_until(node, "shoal doctor --config-file doctor.json", "to node2: relayed via node1");
    let metrics = node.metrics().unwrap();
    let paths =
        Vec::from_iter(metrics.lines().filter(|line| line.starts_with("shoal_overlay_path_info")));
    assert!(paths.iter().any(|line| line.contains(r#"kind="relayed""#)), "{paths:?}");
}

#[test]
fn workers_in_two_homes_with_the_same_address_call_back_and_keep_a_standby() {
    let sites = Sites::start(&[Public, Nat, RandomNat]).unwrap();
    let manager = sites.node(0);
    // Without a relay, the tunnel does not connect these two homes.
    sites.form(1).unwrap();
    sh(manager, "shoal node update --label-add shoal.relay=false node1");
    [1, 2].into_iter().for_each(|home| sites.join(home).unwrap());
    sites.wait_until_ready(3).unwrap();
    let tasks = everywhere(&sites);
    tasks.iter().for_each(|task| exec(&sites, 0, task));
    let capture = sites.capture_of(manager.holder()).unwrap();
    move_volumes(&sites, &[[1, 2], [2, 0]]);
    let recording = capture.finish().unwrap();
    assert!(recording.contains("shoal-call-back") && !recording.contains(PAYLOAD));
    sh_fails(manager, "shoal node promote node2", "because it accepts no connections");

    sites.reconnect_router(1, 99).unwrap();
    sh_until(manager, "shoal node inspect -f '{{.Status.Addr}}' node2", "192.0.2.99");
    exec(&sites, 0, &tasks[1]);

    sh(manager, "shoal node update --label-rm shoal.relay node1");
    logs_and_standbys_work_and_direct_transport_is_reported(&sites);
}

/// The homes share no network, and their hosts' firewalls admit no TCP connection.
#[test]
fn two_homes_exchange_volumes_directly_and_keep_a_lease_without_the_manager() {
    const VOLUME_BYTES: u64 = 32 << 20;
    const FIREWALL: &str = "nft 'table inet closed { chain in { type filter hook input priority 0; \
        iif != lo tcp flags syn / syn,ack drop; }; }'";
    let sites = swarm(&[Public, Nat, Nat]);
    let manager = sites.node(0);
    for home in [1, 2] {
        sh(sites.node(home), FIREWALL);
    }
    let fill = format!("head -c {VOLUME_BYTES} /dev/urandom >volumes/large/_data/file");
    sh(sites.node(1), &format!("shoal volume create large; {fill}"));
    let digest = |home| sh(sites.node(home), "sha256sum volumes/large/_data/file");
    let original = digest(1);
    sh_until(manager, COPIES, "large node2");
    let before = sites.received_bytes(0).unwrap();
    sh(manager, "shoal volume move large node3");
    let through_manager = sites.received_bytes(0).unwrap() - before;
    assert!(through_manager < VOLUME_BYTES / 10, "{through_manager} bytes");
    assert_eq!(digest(2), original);

    let capture = sites.capture_of(sites.node(2).holder()).unwrap();
    move_volumes(&sites, &[[2, 1]]);
    let recording = capture.finish().unwrap();
    let count = |filter: String| recording.packets(&filter).unwrap().len();
    for direction in ["src", "dst"] {
        let with_data = format!("net 10.0.0.0/8 and tcp {direction} port 2377 and greater 200");
        assert_ne!(
            count(format!("{with_data} and ip[1] & 0xfc == 4")),
            0,
            "the transfer is marked"
        );
        assert_ne!(
            count(format!("{with_data} and ip[1] & 0xfc == 0")),
            0,
            "the leader's orders are not"
        );
    }

    sites.load_image(&web_image().unwrap()).unwrap();
    let create = format!(
        "shoal service create -d --name db -l shoal.standby=1s -l shoal.standby.takeover=1m \
         --constraint node.role==worker --mount src=rows,dst=/rows {WEB_IMAGE}"
    );
    sh(manager, &create);
    let task = sites.wait_for_tasks("db", 1, patiently()).unwrap().remove(0);
    let writer = sites.node(task.node);
    let standby = sites.node(3 - task.node);
    assert!(manager.next_round().unwrap().leased);

    // Each restart ends the pair's connections, and no leader helps with the next ones.
    manager.kill_daemon().unwrap();
    standby.restart_daemon().unwrap();
    sh(writer, &format!("echo {PAYLOAD} >volumes/rows/_data/late"));
    sh_until(standby, "find . -name late -type f -exec cat {} +", PAYLOAD);
    writer.kill_daemon().unwrap();
    sleep(Duration::from_secs(34));
    assert!(Path::new(&format!("/proc/{}/root/rows", task.pid)).exists(), "the lease has expired");
}

#[test]
fn a_transfer_between_reachable_nodes_takes_the_tunnel_only_over_a_distance() {
    let sites = swarm(&[Public, Public]);
    everywhere(&sites);
    wait_for_path(&sites, [0, 1], "direct");
    let mut moves = 0;
    let mut marked_packets = || {
        moves += 1;
        let volume = format!("data{moves}");
        sh(sites.node(1), &format!("shoal volume create {volume}"));
        sh_until(sites.node(0), COPIES, &format!("{volume} node2"));
        let capture = sites.capture_of(sites.node(1).holder()).unwrap();
        sh(sites.node(0), &format!("shoal volume move {volume} node1"));
        let marked = "tcp src port 2377 and ip[1] & 0xfc == 4 and greater 200";
        capture.finish().unwrap().packets(marked).unwrap().len()
    };
    // A busy machine can make one handshake look distant, or delay the tunnel's.
    wait_for("a move outside the tunnel", patiently(), || {
        ensure!(marked_packets() == 0, "it took the tunnel");
        Ok(())
    })
    .unwrap();
    let _distance = sites.far(1, Duration::from_millis(40)).unwrap();
    wait_for("a move through the tunnel", patiently(), || {
        ensure!(marked_packets() > 0, "it took the direct connection");
        Ok(())
    })
    .unwrap();
}

#[test]
fn homes_of_two_versions_call_each_other_under_a_leader_of_either() {
    let Some(earlier) = earlier_program("calls across NAT during an upgrade") else { return };
    let sites = Sites::start(&[Public, Nat, Nat, Nat]).unwrap();
    for index in [0, 1] {
        sites.node(index).stop_daemon().unwrap();
        sites.node(index).start_daemon_of(&earlier).unwrap();
    }
    sites.form(4).unwrap();
    let tasks = everywhere(&sites);
    tasks.iter().for_each(|task| exec(&sites, 0, task));
    move_volumes(&sites, &[[1, 2], [3, 1], [2, 3]]);

    sites.node(0).stop_daemon().unwrap();
    sites.node(0).start_daemon().unwrap();
    tasks.iter().for_each(|task| exec(&sites, 0, task));
    move_volumes(&sites, &[[2, 1], [1, 3], [3, 2]]);
}

#[test]
fn each_pair_of_sites_passes_requests_and_a_volume_that_no_relay_can_read() {
    let sites = swarm(&MATRIX);
    let tasks = everywhere(&sites);
    let pairs =
        Vec::from_iter((0..tasks.len()).flat_map(|from| (0..from).map(move |to| [from, to])));
    let both_ways = |[from, to]: &[usize; 2]| {
        request(&tasks[*from], &tasks[*to]);
        request(&tasks[*to], &tasks[*from]);
    };
    pairs.iter().for_each(both_ways);
    tasks.iter().for_each(|task| exec(&sites, 0, task));
    move_volumes(&sites, &pairs);
    for [from, to] in &pairs {
        let kind = best_path(MATRIX[*from], MATRIX[*to], *to);
        wait_for_path(&sites, [*from, *to], kind);
    }
    sh_until(sites.node(0), "shoal overlay check --all && echo passed", "passed");
    assert_relay_is_shown(sites.node(4));

    let relayed = [[1, 4], [1, 6], [1, 7]];
    let capture = sites.capture_of(sites.node(0).holder()).unwrap();
    relayed.iter().for_each(both_ways);
    move_volumes(&sites, &relayed);
    let recording = capture.finish().unwrap();
    // The moves' TLS handshakes make datagrams of this length.
    assert!(!recording.packets("udp and greater 600").unwrap().is_empty());
    assert!(!recording.contains(PAYLOAD));

    // The first router keeps its address.
    sites.reconnect_router(1, 12).unwrap();
    sites.reconnect_router(4, 98).unwrap();
    sites.reconnect_router(7, 99).unwrap();
    pairs.iter().for_each(both_ways);
    tasks.iter().for_each(|task| exec(&sites, 0, task));

    sites.node(0).kill_daemon().unwrap();
    relayed.iter().for_each(both_ways);
}

#[test]
fn hosts_with_only_ipv6_form_a_cluster() {
    let sites = swarm(&[Ipv6Only, Ipv6Only]);
    let tasks = everywhere(&sites);
    request(&tasks[0], &tasks[1]);
    sh(sites.node(0), "shoal node promote node2");
    exec(&sites, 1, &tasks[0]);
}

#[test]
fn workers_with_one_address_family_follow_a_new_leader_and_take_calls_from_any_manager() {
    let sites = swarm(&[Public, Public, Ipv6Only, Nat]);
    let tasks = everywhere(&sites);
    sh_fails(sites.node(0), "shoal node promote node3", "another address family");
    sh(sites.node(0), "shoal node promote node2");
    exec(&sites, 1, &tasks[3]);
    sh_until(sites.node(1), "shoal node demote node1", "demoted");
    sh_until(sites.node(0), "shoal info -f '{{.Swarm.ControlAvailable}}'", "false");
    sites.node(2).restart_daemon().unwrap();
    sh(sites.node(1), "shoal service rm web");
    for worker in [2, 3] {
        sh_until(sites.node(worker), "shoal ps -q | wc -l", "0");
    }
}

/// Follows the home server's page until the site runs.
fn deploy_home_server(sites: &Sites) {
    sites.load_image(&web_image().unwrap()).unwrap();
    let mut any = stand_in("whoami-http", &[]);
    any["stop_signal"] = "SIGKILL".into();
    copy(sites.node(0), "home-server", &serde_json::json!({ "web": any, "feed": any }));
    let (deployment, _) = split(MANUAL, "Unplug the line");
    follow(sites.nodes(), deployment, str::to_owned);
    assert_eq!(sites.running_tasks("blog_web").unwrap()[0].node, 1);
}

fn call_partner_from_home(sites: &Sites) {
    let feed = sites.running_tasks("blog_feed").unwrap().remove(0);
    assert_eq!(feed.node, 1);
    let server = (address(Segment::Clients, 0).0, 443);
    let listener = sites.client(0).in_network(|| TcpListener::bind(server)).unwrap().unwrap();
    let connect = || Ok(in_network_of(feed.pid, || TcpStream::connect(server))??);
    let _connection = wait_for("a connection to the partner", patiently(), connect).unwrap();
    assert_eq!(listener.accept().unwrap().1.ip(), sites.node(0).addr());
}

fn visit_home_server(sites: &Sites) {
    let root = sites.node(0).data_root().join("example/root.pem");
    let visitor = address(Segment::Clients, 0).0.to_string();
    let visits = Vec::from_iter(MANUAL.lines().filter_map(|line| line.strip_prefix("curl ")));
    assert_eq!(visits.len(), 2);
    for visit in visits {
        let (visit, expected) = visit.split_once("# ").unwrap();
        assert!(expected.ends_with(&visitor), "{expected}");
        let visit = visit.replace("root.pem", root.to_str().unwrap());
        let curl = format!("curl --silent --show-error --noproxy '*' --max-time 10 {visit}");
        wait_for(&curl, patiently(), || {
            let page = sites.client(0).run(&["sh", "-c", &curl])?.ok()?;
            ensure!(page.lines().any(|line| line == expected), "{page}");
            Ok(())
        })
        .unwrap();
    }
}

fn move_feed_to_vps(sites: &Sites) {
    let vps = sites.node(0);
    sh(vps, "shoal node update --availability pause node2");
    sh(vps, "shoal service update -d --force blog_feed");
    sh_until(vps, FEED_NODES, "node1");
    sh(vps, "shoal node update --availability active node2");
}

/// Follows the page through the outage, which leaves `feed` on the VPS.
fn unplug_home_for_a_while(sites: &Sites) {
    let (unplugged, plugged) = split(split(MANUAL, "Unplug the line").1, "Plug it in again");
    let site = || sites.running_tasks("blog_web").unwrap().remove(0).pid;
    let first_process = site();
    sites.cut(1).unwrap();
    follow(sites.nodes(), unplugged, str::to_owned);
    sh_until(sites.node(0), FEED_NODES, "node1");
    sites.heal(1).unwrap();
    follow(sites.nodes(), split(plugged, "Make it public").0, str::to_owned);
    visit_home_server(sites);
    assert_eq!(site(), first_process);
}

#[test]
fn the_manuals_home_server_sees_the_visitors_of_its_vps_and_leaves_from_there() {
    let sites = Sites::start(&[Public, DoubleNat]).unwrap();
    let _far = sites.delay(0, Duration::from_millis(10)).unwrap();
    sites.node(0).set_resolver(shoal_tests::Outside::resolver()).unwrap();
    deploy_home_server(&sites);
    visit_home_server(&sites);
    call_partner_from_home(&sites);

    let vps = sites.node(0);
    // The outage takes half a minute.
    short_or_long::<fn(&Sites)>(move_feed_to_vps, unplug_home_for_a_while)(&sites);
    crate::status::advised(vps, "caller-far", "service blog_feed")
        .saying("ms from blog_web on node2")
        .follow("shoal service update --rebalance *", &[]);
    assert_eq!(sh(vps, FEED_NODES), "node2");
    follow(sites.nodes(), split(MANUAL, "Clean up").1, str::to_owned);
}

fn logs_and_standbys_work_and_direct_transport_is_reported(sites: &Sites) {
    let manager = sites.node(0);
    let create = format!(
        "shoal service create --name db --constraint node.role==worker --mount src=rows,dst=/rows \
         -p 8080:80 --label shoal.standby=10s --label shoal.lb.transport=direct \
         --update-monitor 1s {WEB_IMAGE} sh -c 'echo {PAYLOAD} | tee /rows/one; exec httpd -f'"
    );
    sh(manager, &create);
    sh_until(manager, "shoal service logs db", PAYLOAD);
    for home in [1, 2] {
        sh_until(sites.node(home), "find . -name one -type f -exec cat {} +", PAYLOAD);
    }
    crate::status::advised(manager, "direct-across-nat", "service db")
        .follow("shoal service update --label-rm * *", &[]);
}
