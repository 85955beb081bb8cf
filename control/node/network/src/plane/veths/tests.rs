//! Tests with real links and namespaces. Each test creates a namespace that acts as the host.
use crate::{
    plane::{Plane, PlanePaths, load},
    state::PlaneNode,
    supervisor::{NetCommand, NetSupervisor},
    tables::{LocalEndpoint, SingleContainer},
};
use shoal_lb::{FlowSettings, LbConfig};
use shoal_links::{NetNs, VETH_PREFIX, host_ifname, namespaces};
use std::{
    env, fs,
    net::IpAddr,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{self, Command},
};

pub(crate) fn ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {output:?}");
}

fn endpoint(dir: &Path, task: &str) -> LocalEndpoint {
    LocalEndpoint {
        netns: dir.join("netns").join(task),
        netns_cookie: 1,
        host_ifname: host_ifname(task),
        ifindex: 1,
        mac: [2; 6],
        host_mac: [6; 6],
        networks: vec![],
        ports: vec![],
        outside: vec![],
        attachments: None,
        mtu: 1_420,
        max_mtu: None,
        resolvers: vec![],
        serving: true,
        container: None,
        children: vec![],
    }
}

/// Runs a test in a namespace of its own, with a directory for the node's files.
pub(crate) fn on_host<F: Future<Output = ()>>(name: &str, test: impl FnOnce(PathBuf) -> F + Send) {
    let dir = env::temp_dir().join(format!("shoal-veths-{name}-{}", process::id()));
    let host = NetNs::create(&dir.join("hosts/host")).expect("needs CAP_SYS_ADMIN");
    let ended = host.run_in(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(test(dir.clone()));
    });
    for (below, name) in ["hosts", "netns"].into_iter().flat_map(|below| {
        namespaces(&dir.join(below)).unwrap().into_iter().map(move |n| (below, n))
    }) {
        NetNs::remove(&dir.join(below).join(name)).unwrap();
    }
    for below in ["hosts", "netns"] {
        let _ = Command::new("umount").args(["-l", "--quiet"]).arg(dir.join(below)).status();
    }
    fs::remove_dir_all(dir).unwrap();
    ended.unwrap();
}

fn plane(dir: &Path) -> Plane {
    plane_of(dir, PlaneNode::Alone)
}

pub(crate) fn plane_of(dir: &Path, node: PlaneNode) -> Plane {
    let paths = PlanePaths { netns: dir.join("netns"), endpoints: dir.join("endpoints") };
    let lb = LbConfig {
        uses_bbr: true,
        bpf_root: dir.join("bpf"),
        cgroup: dir.join("cgroup"),
        flows: FlowSettings::default(),
    };
    let (socket, log) = (dir.join("net.sock"), dir.join("net.log"));
    let net = NetSupervisor::new(NetCommand { program: vec![], socket, log });
    Plane::new(paths, lb, net, node, crate::EdgeConfig::default(), crate::Bans::open(dir).into())
        .unwrap()
}

#[test]
fn a_start_removes_links_and_namespaces_that_have_no_record_and_no_others() {
    on_host("start", async |dir| {
        fs::create_dir_all(dir.join("endpoints")).unwrap();
        let known = serde_json::to_vec(&endpoint(&dir, "known")).unwrap();
        fs::write(dir.join("endpoints/known.json"), known).unwrap();
        for task in ["known", "begun"] {
            NetNs::create(&dir.join("netns").join(task)).unwrap();
            ip(&format!("link add {} type veth peer name of-{task}", host_ifname(task)));
        }
        // A veth whose namespace has no file.
        ip(&format!("link add {} type veth peer name of-lost", host_ifname("lost")));
        ip("link add other type veth peer name of-other");

        let plane = plane(&dir);
        plane.remove_unrecorded().await.unwrap();
        assert_eq!(namespaces(&dir.join("netns")).unwrap(), ["known"]);
        assert_eq!(
            plane.links.names_with_prefix(VETH_PREFIX).await.unwrap(),
            [host_ifname("known")]
        );
        assert_eq!(plane.links.names_with_prefix("other").await.unwrap(), ["other"]);
    });
}

#[test]
fn a_single_container_is_known_from_its_record_and_is_no_task() {
    on_host("single", async |dir| {
        let records = dir.join("endpoints");
        fs::create_dir_all(&records).unwrap();
        // A record of an earlier version, with a port of a task.
        let mut old = serde_json::to_value(endpoint(&dir, "task")).unwrap();
        let fields = old.as_object_mut().unwrap();
        fields.remove("container");
        let port = serde_json::json!([{ "protocol": 6, "published": 39_999, "target": 80 }]);
        fields.insert("ports".into(), port);
        fs::write(records.join("task.json"), old.to_string()).unwrap();
        let container = Some(SingleContainer { name: "web".into(), ..SingleContainer::default() });
        let single = LocalEndpoint { container, ..endpoint(&dir, "single") };
        fs::write(records.join("single.json"), serde_json::to_vec(&single).unwrap()).unwrap();

        let plane = plane(&dir);
        assert_eq!(plane.attached_tasks(), ["task"]);
        assert_eq!(plane.ports_of("task")[0].published, 39_999);
        assert_eq!(plane.endpoint("single").unwrap().netns, dir.join("netns/single"));
        assert_eq!(plane.endpoint("task"), None);
    });
}

#[test]
fn a_full_disk_costs_no_container_its_record() {
    on_host("record", async |dir| {
        let plane = plane(&dir);
        let records = dir.join("endpoints");
        let before = endpoint(&dir, "known");
        plane.record("known", &before).unwrap();
        symlink("/dev/full", records.join("known.json.new")).unwrap();
        let error = plane.record("known", &LocalEndpoint { mtu: 1_280, ..before.clone() });
        assert!(format!("{:#}", error.unwrap_err()).contains("No space left"));
        assert_eq!(load(&records).unwrap()["known"], before);
        assert!(plane.core.read().local.is_empty(), "it was made before there was a record");
    });
}

#[test]
fn a_services_resolvers_are_for_its_name_server() {
    let spec =
        serde_json::json!({ "DNSConfig": { "Nameservers": ["192.0.2.1", "::1", "127.0.0.11"] } });
    let spec = serde_json::from_value(spec).unwrap();
    let expected: Vec<IpAddr> = vec!["192.0.2.1".parse().unwrap(), "::1".parse().unwrap()];
    assert_eq!(super::resolvers(Some(&spec)), expected);
    assert_eq!(super::resolvers(None), Vec::<IpAddr>::new());
}
