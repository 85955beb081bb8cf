//! Compose files that assume one host. The tests have their own clusters.

use crate::fixture::{own_swarm, sh, sh_fails, sh_until};
use shoal_tests::{patiently, wait_for};

/// The command that deploys these services as the stack `s`. `WEB` stands for common settings.
fn deploy(flags: &str, services: &str) -> String {
    let services = services.replace("WEB", "image: 'shoal-web:1', stop_grace_period: 2s");
    format!(
        "shoal stack deploy --resolve-image never {flags} -c - s <<'END'\nservices:{services}\nEND"
    )
}

#[test]
fn a_client_runs_only_in_the_network_of_its_vpn_and_both_stay_with_its_data() {
    let services = "
  vpn: { WEB, command: sleep 1d, ports: ['8140:80'], volumes: ['keys:/keys'] }
  client: { WEB, network_mode: 'service:vpn', volumes: ['files:/files'], depends_on: [vpn] }
volumes: { files: , keys: }";
    let cluster = own_swarm(2);
    let manager = cluster.node(0);
    let worker = cluster.node(1);
    sh(worker, "shoal volume create s_files");
    sh_until(manager, "shoal volume ls --cluster", "s_files");
    sh(manager, &deploy("", services));
    let task = |service| cluster.wait_for_tasks(service, 1, patiently()).unwrap().remove(0);
    let serves = || {
        let url = format!("http://{}:8140/", manager.addr());
        wait_for("the published port", patiently(), || cluster.client(0).http_get(&url)).unwrap();
        let script = "wget -qO- 127.0.0.1 && wget -qO- vpn && echo reached";
        sh_until(manager, &format!("shoal service exec s_vpn sh -c '{script}'"), "reached");
        assert_eq!([task("s_vpn").node, task("s_client").node], [1, 1]);
    };
    serves();
    sh(manager, "shoal service exec s_vpn sh -c 'echo options ndots:3 >>/etc/resolv.conf'");
    sh(manager, "shoal service exec s_client grep ndots:3 /etc/resolv.conf");

    let count = || sh(manager, "shoal service ps -q s_client").lines().count();
    let before = count();
    sh(manager, &deploy("", &services.replace("WEB", "WEB, environment: [RELEASE=2]")));
    serves();
    assert_eq!(count(), before + 1, "one release starts the client once");

    sh(manager, "shoal service scale -d s_vpn=0");
    sh_until(manager, "shoal service explain s_client", "waits for a running task of s_vpn");
    sh(manager, "shoal service scale -d s_vpn=1");
    serves();

    let vpn = task("s_vpn").pid;
    let interfaces = format!("echo found $(grep -c eth /proc/{}/net/dev)", task("s_client").pid);
    worker.stop_daemon().unwrap();
    assert_eq!(sh(worker, &interfaces), "found 1");
    sh(worker, &format!("kill -9 {vpn}"));
    sh_until(worker, &interfaces, "found 0");
    worker.start_daemon().unwrap();
    serves();
}

#[test]
fn a_project_with_the_socket_has_one_node_and_only_its_servers_come_back() {
    let services = r#"
  viewer: { WEB, volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro'] }
  server: { WEB, network_mode: host, command: "sh -c 'trap \"exit 0\" TERM; sleep 1d & wait'" }
  setup: { WEB, command: 'true' }"#;
    let mut cluster = own_swarm(2);
    sh(cluster.node(0), &deploy("", services));
    assert_eq!(sh(cluster.node(0), "shoal stack ps --format '{{.Node}}' s | sort -u"), "node1");
    let servers =
        "echo $(shoal ps -qf name=s_server | wc -l) of $(shoal service ps -q s_server | wc -l)";
    sh(cluster.node(0), "shoal stop $(shoal ps -qf name=s_server)");
    sh_until(cluster.node(0), servers, "1 of 2");
    // The others would take the services over, if the boot takes long.
    sh(cluster.node(0), "shoal node update --availability drain node2");
    cluster.reboot(&[0]).unwrap();
    sh_until(cluster.node(0), servers, "1 of ");
    let runs = "shoal service ps -q s_setup | wc -l";
    assert_eq!(sh(cluster.node(0), runs), "1");
    sh(cluster.node(0), &deploy("", services));
    assert_eq!(sh(cluster.node(0), runs), "2");
}

#[test]
fn an_unused_bridge_becomes_an_overlay_and_the_dry_run_names_what_is_missing() {
    let services = "
  web: { WEB, networks: [proxy, meet.inner], environment: ['A=Hi {{ name }}'] }
networks: { proxy: { external: true }, meet.inner: }";
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    sh(node, "shoal network create proxy; shoal create --name old --network proxy shoal-web:1");
    sh_fails(node, &deploy("", services), "shoal network create -d overlay --attachable proxy");
    sh(node, "shoal rm old");
    assert!(sh(node, &deploy("--dry-run", services)).contains("Would replace the unused bridge"));
    assert_eq!(sh(node, "shoal network inspect -f '{{.Driver}}' proxy"), "bridge");
    sh(node, &deploy("", services));
    let script = "wget -qO/dev/null web.s_meet.inner && echo $A";
    sh_until(node, &format!("shoal service exec s_web sh -c '{script}'"), "Hi {{ name }}");

    let services = "\n  hub: { WEB, privileged: true, devices: [/dev/zero] }";
    let said = node.shell(&deploy("--dry-run", services)).unwrap().stderr;
    assert!(said.contains(r#""allow-tasks": ["privileged", "/dev/zero"]"#), "{said}");
}
