//! The HTTP proxy, with real clients. The tests share three managers and a client of their own, since
//! the proxy claims 80 and 443. Each leaves the proxy off.

mod asleep;
mod away;
mod cases;
mod certificates;
mod clients;
mod containers;
mod import;
mod owners;
mod pebble;
mod readiness;

use crate::fixture::{Scene, Shared};
use anyhow::ensure;
use parking_lot::Mutex;
use serde_json::Value;
use shoal_tests::{
    Cluster, Load, Node, Outcome, Page, Segment, address, metric_sum, patiently, wait_for,
    web_image,
};
use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
};

const NODES: usize = 3;
const NAME: &str = "shop.internal";
const LABEL: &str = "--label=shoal.http.host=shop.internal";
/// The daemons may reach the tests' CA, and nothing else.
const NEAR: &str = "192.0.2.0/24";

/// A server that takes a while to listen and to answer, and exits at its signal. Its page `headers`
/// has what the proxy tells it of the client.
const SERVER: [&str; 3] = [
    "sh",
    "-c",
    r#"cd /www/cgi-bin
    printf '#!/bin/sh\nusleep 100000\nexec ./index.cgi\n' >slow
    printf '#!/bin/sh\necho; echo $HTTP_X_FORWARDED_FOR $HTTP_X_FORWARDED_PROTO\n' >headers
    printf '#!/bin/sh\necho; echo first; until [ -e /tmp/go ]; do usleep 50000; done; echo last\n' >long
    chmod +x *; trap 'exit 0' TERM; usleep 300000; httpd -f -p 80 -h /www & wait"#,
];

fn managers(count: usize) -> Cluster {
    let cluster = Cluster::builder().nodes(count).clients(1).without_daemons().start().unwrap();
    cluster.nodes().iter().for_each(start_daemon);
    cluster.form_swarm(count).unwrap();
    for node in &cluster.nodes()[1..] {
        shoal(&cluster, &format!("node promote {}", node.name()));
    }
    cluster.load_image(&web_image().unwrap()).unwrap();
    whole(&cluster);
    cluster
}

fn start_daemon(node: &Node) {
    node.start_daemon_with(&[("NO_PROXY", OsStr::new(NEAR))]).unwrap();
}

/// Waits until all nodes are ready, and are managers that answer.
fn whole(cluster: &Cluster) {
    wait_for("a whole cluster", patiently(), || {
        for node in cluster.nodes() {
            let seen = crate::managers::statuses(node)?;
            let is_well = |(_, status, role): &(String, String, String)| {
                status == "Ready" && ["Leader", "Reachable"].contains(&role.as_str())
            };
            ensure!(seen.iter().all(is_well), "{seen:?}");
        }
        Ok(())
    })
    .unwrap();
}

/// The cluster, locked by one test. Dropping the value turns the proxy off.
struct Proxied(Shared);

impl Proxied {
    fn lock() -> Proxied {
        static SHARED: OnceLock<Mutex<Cluster>> = OnceLock::new();
        let cluster = Shared::lock(SHARED.get_or_init(|| Mutex::new(managers(NODES))));
        whole(&cluster);
        Proxied(cluster)
    }

    /// With the proxy on, and the cluster's own CA for all names.
    fn on() -> Proxied {
        let proxied = Proxied::lock();
        shoal(&proxied.0, "http enable --ca own");
        proxied
    }
}

impl Drop for Proxied {
    fn drop(&mut self) {
        // Best effort: a test may have failed before it turned the proxy on.
        self.0.node(0).shoal(&["http", "disable", "--certificates"]).ok();
    }
}

/// Runs a command of Shoal's client, which must succeed.
#[track_caller]
fn shoal(cluster: &Cluster, line: &str) -> String {
    attempt(cluster, line).ok().unwrap()
}

fn attempt(cluster: &Cluster, line: &str) -> Outcome {
    cluster.node(0).shoal(&line.split_whitespace().collect::<Vec<_>>()).unwrap()
}

/// Returns a file with the root of the cluster's own CA.
fn own_root(cluster: &Cluster) -> PathBuf {
    let file = cluster.directory().join("own-root.pem");
    let ask = || attempt(cluster, "http certificates --root").ok();
    fs::write(&file, wait_for("the own CA", patiently(), ask).unwrap()).unwrap();
    file
}

/// curl on the client, for which every name leads to one node.
fn curl(cluster: &Cluster, node: &Node, root: &Path) -> Command {
    let mut curl = cluster.client(0).command("curl");
    curl.args(["-q", "-sS", "--fail", "--noproxy", "*", "--max-time", "30", "--cacert"]).arg(root);
    curl.args(["--connect-to", &format!("::{}:", node.addr())]);
    curl
}

/// Waits until every node has a page of the test image under this name.
fn served(cluster: &Cluster, name: &str, root: &Path) {
    for node in cluster.nodes() {
        wait_for(&format!("{name} at {}", node.name()), patiently(), || {
            let mut curl = curl(cluster, node, root);
            Page::parse(&Outcome::of(curl.arg(format!("https://{name}/")))?.ok()?)
        })
        .unwrap();
    }
}

/// Requests to all nodes, which are under way most of the time.
fn load(cluster: &Cluster, name: &str, root: &Path) -> Load {
    let url = |node: &Node| format!("https://{}/cgi-bin/slow", node.addr());
    let urls: Vec<String> = cluster.nodes().iter().map(url).collect();
    Load::over_tls(cluster.client(0), (name, root), 6, 30, &urls).unwrap()
}

#[track_caller]
fn none_lost(load: Load, during: &str) {
    let requests = load.stop().unwrap();
    assert_eq!(requests.lost, 0, "{during}: {requests:?}");
}

/// Waits until one finding of `shoal status` has all these words.
fn finding(cluster: &Cluster, words: &[&str]) {
    wait_for(&format!("a finding with {words:?}"), patiently(), || {
        let status: Value = serde_json::from_str(&attempt(cluster, "status --json").stdout)?;
        let mut findings =
            status["Findings"].as_array().into_iter().flatten().map(Value::to_string);
        ensure!(findings.any(|text| words.iter().all(|word| text.contains(word))), "{status:#}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn one_label_gives_https_on_all_nodes() {
    let Proxied(cluster) = &Proxied::on();
    let mut scene = Scene::on(cluster);
    let task = scene.service("shop", 1, &[LABEL], &SERVER).remove(0);
    let root = own_root(cluster);
    served(cluster, NAME, &root);
    shoal(cluster, "http enable --access-log");
    let client = address(Segment::Clients, 0).0;
    for node in cluster.nodes() {
        let ask = |arguments: &[&str]| {
            Outcome::of(curl(cluster, node, &root).args(arguments)).unwrap().ok().unwrap()
        };
        let (page, forged) =
            (format!("https://{NAME}/cgi-bin/headers"), "X-Forwarded-For: 10.1.1.1");
        assert_eq!(
            ask(&["-H", forged, "-w", "%{http_version}", &page]),
            format!("{client} https\n2")
        );
        let plain =
            ask(&["-o", "/dev/null", "-w", "%{redirect_url}", &format!("http://{NAME}/a?b")]);
        assert_eq!(plain, format!("https://{NAME}/a?b"));
        wait_for("the request in metrics and log", patiently(), || {
            let labels = [("service", "shop@shoal"), ("service_name", "shop"), ("code", "200")];
            ensure!(metric_sum(&node.metrics()?, "shoal_http_requests_total", &labels)? >= 2.0);
            let log = fs::read_to_string(node.exec_root().join("http-access.log"))?;
            let line =
                log.lines().find(|line| line.contains("/cgi-bin/headers")).unwrap_or_default();
            ensure!(serde_json::from_str::<Value>(line)?.to_string().contains(&client.to_string()));
            Ok(())
        })
        .unwrap();
    }

    let routes = shoal(cluster, "http routes --format {{.Origin}},{{.Protocol}},{{.State}}");
    assert!(routes.lines().any(|line| line == "shop,https,open"), "{routes}");
    let listed = shoal(cluster, "http certificates --format {{.Names}},{{.State}}");
    assert!(listed.lines().any(|line| line == format!("{NAME},valid")), "{listed}");
    let trace = shoal(cluster, &format!("http trace {NAME}/cart"));
    let place = [cluster.node(task.node).name().to_owned(), format!("{}:80", task.addresses[0].1)];
    assert!(place.iter().all(|word| trace.contains(word)), "{trace}");
    assert!(attempt(cluster, "http trace other.internal").message().unwrap().contains("404"));
    let wrong = attempt(cluster, "service update -d --label-add shoal.http.alow=192.0.2.1 shop");
    assert!(wrong.message().unwrap().contains("write shoal.http.allow"));

    let as_cdn = |status: &str| {
        wait_for(&format!("{status} for a CDN"), patiently(), || {
            let mut curl = curl(cluster, cluster.node(1), &root);
            curl.args(["-H", "X-Forwarded-Proto: https", "-H", "X-Forwarded-For: 10.1.1.1"]);
            curl.args(["-o", "/dev/null", "-w", "%{http_code}"]);
            let got = Outcome::of(curl.arg(format!("http://{NAME}/cgi-bin/headers")))?.stdout;
            ensure!(got == status, "{got}");
            Ok(())
        })
        .unwrap();
    };
    as_cdn("301");
    finding(cluster, &[NAME, "loop", "--trusted"]);
    shoal(cluster, &format!("http enable --trusted {client}"));
    shoal(cluster, "ban 10.1.1.1");
    as_cdn("403");
    shoal(cluster, "unban 10.1.1.1");
    as_cdn("200");

    shoal(cluster, "http disable");
    wait_for("the port to close", patiently(), || {
        let mut curl = curl(cluster, cluster.node(1), &root);
        Outcome::of(curl.arg(format!("https://{NAME}/")))?.message()
    })
    .unwrap();
}

#[test]
fn no_request_is_lost_in_an_update_a_drain_a_restart_or_an_upgrade() {
    let Proxied(cluster) = &Proxied::on();
    let mut scene = Scene::on(cluster);
    scene.service("busy", 3, &[LABEL, "--update-monitor=500ms"], &SERVER);
    let root = own_root(cluster);
    served(cluster, NAME, &root);
    let during = |what: &str, act: &dyn Fn()| {
        let load = load(cluster, NAME, &root);
        act();
        none_lost(load, what);
    };

    during("an update", &|| drop(shoal(cluster, "service update -q --force busy")));
    let drained = scene.tasks("busy", 3)[0].node;
    let name = cluster.node(drained).name();
    during("a drain", &|| {
        shoal(cluster, &format!("node update --availability drain {name}"));
        let moved = wait_for("the node to be empty", patiently(), || {
            ensure!(cluster.node(drained).shoal(&["ps", "-q"])?.ok()?.is_empty());
            cluster.wait_for_tasks("busy", 3, patiently())
        });
        shoal(cluster, &format!("node update --availability active {name}"));
        moved.unwrap();
    });
    let other = cluster.next_version().unwrap();
    during("an upgrade", &|| {
        cluster.node(1).upgrade_daemon(&other).unwrap();
        whole(cluster);
        shoal(cluster, "http enable");
    });
    during("restarts", &|| {
        for node in cluster.nodes() {
            node.stop_daemon().unwrap();
            start_daemon(node);
            whole(cluster);
        }
        shoal(cluster, "http enable");
    });
}

#[test]
fn status_names_a_label_that_is_not_understood_and_two_claims_of_one_host() {
    let Proxied(cluster) = &Proxied::on();
    let mut scene = Scene::on(cluster);
    scene.network("claims", &[]);
    scene.begin("older", 0, &[LABEL], &[]);
    scene.begin("younger", 0, &[LABEL], &[]);
    finding(cluster, &["older", "younger", NAME]);
    let labels = [
        "--network=claims",
        "--label=traefik.enable=true",
        "--label=traefik.http.routers.vault.rule=PathPrefix(`/`)",
        "--label=traefik.http.routers.vault.midlewares=lock",
        "--label=traefik.http.services.vault.loadbalancer.server.port=80",
    ];
    scene.service("vault", 1, &labels, &[]);
    finding(cluster, &["vault", "midlewares"]);
    let answer =
        cluster.client(0).http_get_patiently(&format!("http://{}/", cluster.node(0).addr()));
    assert_eq!(answer.unwrap().status, 404);
    assert!(attempt(cluster, "http routes").stderr.contains("midlewares"));
}

#[test]
fn a_node_that_boots_without_a_quorum_serves_https() {
    let mut cluster = managers(2);
    shoal(&cluster, "http enable --ca own");
    shoal(
        &cluster,
        "service create -d --name idle --replicas 0 -l shoal.http.host=idle.internal shoal-web:1",
    );
    shoal(&cluster, &format!("service create -d --name shop --mode global {LABEL} shoal-web:1"));
    let root = own_root(&cluster);
    served(&cluster, NAME, &root);
    let is_routed = |cluster: &Cluster| {
        let mut curl = curl(cluster, cluster.node(0), &root);
        curl.args(["--no-fail", "-o", "/dev/null", "-w", "%{http_code}", "https://idle.internal/"]);
        let status = Outcome::of(&mut curl)?.ok()?;
        ensure!(status == "503", "{status}");
        Ok(())
    };
    wait_for("both routes", patiently(), || is_routed(&cluster)).unwrap();
    cluster.boot(&[0, 1]).unwrap();
    start_daemon(cluster.node(0));
    // Without a leader no task starts, so this is the proxy's own answer for a route without tasks.
    wait_for("an answer with the certificate", patiently(), || is_routed(&cluster)).unwrap();
    start_daemon(cluster.node(1));
    served(&cluster, NAME, &root);
}
