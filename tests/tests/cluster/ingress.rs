//! The routing mesh connects no services and takes none of the cluster's ports. Its network is
//! replaced by a larger one, while services on other networks continue.

use crate::{
    fixture::{SPARE, Scene, cluster},
    publish::ask_everywhere,
};
use anyhow::ensure;
use shoal_tests::{Cluster, LbDrop, RequestLoop, WEB_IMAGE, patiently, wait_for, web_image};

#[test]
fn the_meshs_network_is_made_anew_larger_and_what_is_on_others_does_not_notice() {
    let cluster = Cluster::builder().nodes(2).clients(1).swarm().start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let mut scene = Scene::on(&cluster);
    scene.network("app", &[]);
    scene.begin("web", 2, &["--network", "app"], &[]);
    scene.begin("published", 1, &["-p", "8080:80"], &[]);
    let probe = scene.probe("probe", "app");
    let ask = "timeout 5 wget -q -O /dev/null http://web/";
    wait_for("an answer", patiently(), || cluster.exec(&probe, ask)?.ok()).unwrap();
    let request_loop = RequestLoop::start(&cluster, &probe, "http://web/").unwrap();
    ask_everywhere(&cluster, cluster.nodes(), 8080);
    let first = cluster.node(0);
    let remove = || first.api("DELETE", "/networks/ingress", "").unwrap();
    let refused = remove();
    assert!(
        refused.body.contains("ingress network cannot be removed because service"),
        "{refused:?}"
    );
    scene.docker(&["service", "rm", "published"]);
    // Its task may still be stopping.
    wait_for("the network to go", patiently(), || {
        let answer = remove();
        ensure!(answer.status == 204, "{}: {}", answer.status, answer.body);
        Ok(())
    })
    .unwrap();
    let create = ["service", "create", "-d", "--name", "early", "-p", "8081:80", "x"];
    let refused = first.docker(&create).unwrap();
    assert!(refused.stderr.contains("no ingress network is present"), "{refused:?}");
    request_loop.make(10).unwrap();

    let larger =
        ["network", "create", "-d", "overlay", "--ingress", "--ipv6", "--subnet", "10.77.0.0/20"];
    scene.docker(&[&larger[..], &["mesh"]].concat());
    scene.service("again", 1, &["-p", "8080:80"], &[]);
    ask_everywhere(&cluster, cluster.nodes(), 8080);
    let subnet = "{{(index .IPAM.Config 0).Subnet}} {{.Ingress}} {{.EnableIPv6}}";
    let shown = scene.docker(&["network", "inspect", "-f", subnet, "mesh"]);
    assert_eq!(shown, "10.77.0.0/20 true true");
    request_loop.make(11).unwrap();

    let requests = request_loop.stop().unwrap();
    assert!(requests.lost.is_empty() && requests.answered > 20, "{requests:?}");
}

#[test]
fn services_that_share_only_the_meshs_network_reach_each_other_by_published_ports_alone() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::OtherNetwork);
    let mut scene = Scene::on(&cluster);
    // One task on each node.
    scene.begin("apart-shop", 3, &["-p", "8155:80", "--replicas-max-per-node", "1"], &[]);
    let stranger = scene.service("apart-blog", 1, &["-p", "8255:80"], &[]).remove(0);
    let shop = scene.tasks("apart-shop", 3);
    scene.wait_for_paths(&shop[0], &shop, "ingress");
    let ask = |target: String| format!("timeout 2 wget -q -O /dev/null http://{target}/");
    for node in &cluster.nodes()[..2] {
        let ask = ask(format!("{}:8155", node.addr()));
        wait_for("the published port", patiently(), || cluster.exec(&stranger, &ask)?.ok())
            .unwrap();
    }
    let ingress = cluster.network_id("ingress").unwrap();
    let format = "{{(index .Endpoint.VirtualIPs 0).Addr}}";
    let vip = scene.docker(&["service", "inspect", "-f", format, "apart-shop"]);
    let tasks = shop.iter().map(|task| task.address_on(&ingress).unwrap().to_string());
    let targets = tasks.chain([vip.split('/').next().unwrap().to_owned()]);
    let all: String = targets.map(|to| format!("({} && echo {to}) & ", ask(to.clone()))).collect();
    assert_eq!(cluster.exec(&stranger, &format!("{all}wait")).unwrap().ok().unwrap(), "");
}

#[test]
fn neither_a_service_nor_a_container_gets_a_port_of_the_cluster() {
    let cluster = cluster();
    let refusal =
        |node: usize, args: &[&str]| cluster.node(node).docker(args).unwrap().message().unwrap();
    let token = Scene::on(&cluster).docker(&["swarm", "join-token", "-q", "worker"]);
    let (manager, spare) = (cluster.node(0).addr().to_string(), cluster.node(SPARE));
    for (port, what) in [("51820/udp", "data path port"), ("2377/tcp", "control port")] {
        let publish = format!("{}:{port}", port.split('/').next().unwrap());
        let text = refusal(0, &["service", "create", "-d", "-p", &publish, WEB_IMAGE]);
        assert!(text.contains(&format!("port {port} is the cluster's {what}")), "{text}");
        let text = refusal(1, &["run", "--rm", "-p", &publish, WEB_IMAGE, "true"]);
        assert!(text.contains(&format!("allocated by the cluster, as its {what}")), "{text}");

        let run = ["run", "-d", "--name", "own-port", "-p", &publish, WEB_IMAGE];
        spare.docker(&run).unwrap().ok().unwrap();
        let mut texts = vec![refusal(SPARE, &["swarm", "init", "--advertise-addr", "127.0.0.1"])];
        // A node learns the data path port when the managers have listed it already.
        if what == "control port" {
            texts.push(refusal(SPARE, &["swarm", "join", "--token", &token, &manager]));
        }
        spare.docker(&["rm", "-f", "own-port"]).unwrap().ok().unwrap();
        let words = format!("port {port} is the cluster's {what}, and container own-port has");
        assert!(texts.iter().all(|text| text.contains(&words)), "{texts:?}");
    }
}
