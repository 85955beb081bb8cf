use super::*;
use crate::diagnosis::tests::disk;

fn facts(edit: impl FnOnce(&mut HostFacts)) -> HostFacts {
    let mut facts = HostFacts {
        hostname: "beta".to_owned(),
        uplink: Some(("eth0".to_owned(), 1_500)),
        pools: vec!["10.0.0.0/8".parse().unwrap()],
        subnet_size: 24,
        routes: vec![("192.0.2.0/24".parse().unwrap(), "eth0".to_owned())],
        ..HostFacts::default()
    };
    edit(&mut facts);
    facts
}

/// What is found on a host, and a part of the text or the remedy.
type HostCase = (fn(&mut HostFacts), Severity, Fault, &'static str);

const HOST_CASES: &[HostCase] = &[
    (
        |f| f.untested_kernel = Some("5.15.0-91-generic".to_owned()),
        Severity::Warning,
        Fault::HostUnsuitable,
        "linux-generic-hwe-22.04",
    ),
    (
        |f| f.wsl = Some(WslNetwork::Nat([172, 20, 1, 2].into())),
        Severity::Notice,
        Fault::PortBlocked,
        "from Windows, use http://172.20.1.2:PORT",
    ),
    (
        |f| f.wsl = Some(WslNetwork::Mirrored),
        Severity::Notice,
        Fault::PortBlocked,
        "networkingMode=nat",
    ),
    (
        |f| f.missing.push(("no BPF file system".to_owned(), "boot another kernel".to_owned())),
        Severity::Critical,
        Fault::HostUnsuitable,
        "boot another kernel",
    ),
    (
        |f| f.missing_controllers.push("memory".to_owned()),
        Severity::Warning,
        Fault::HostUnsuitable,
        "cgroup_enable=memory",
    ),
    (|f| f.lacks_landlock = true, Severity::Notice, Fault::HostUnsuitable, "lsm="),
    (
        |f| f.busy_ports.push("51820/udp".to_owned()),
        Severity::Critical,
        Fault::PortConflict,
        "--data-path-port",
    ),
    (
        |f| f.translated = Some(([203, 0, 113, 5].into(), [192, 168, 1, 2].into())),
        Severity::Notice,
        Fault::PortBlocked,
        "data path port to 192.168.1.2",
    ),
    (
        |f| f.uplink = Some(("wg0".to_owned(), 1_280)),
        Severity::Warning,
        Fault::SmallMtu,
        "ip link set wg0 mtu 1500",
    ),
    (
        |f| f.routes.push(("10.0.0.0/8".parse().unwrap(), "eth1".to_owned())),
        Severity::Critical,
        Fault::AddressConflict,
        "--default-addr-pool 172.24.0.0/13",
    ),
    (|f| f.docker = DockerPresence::Engine, Severity::Notice, Fault::DockerPresent, "DOCKER_HOST"),
    (|f| f.docker = DockerPresence::Swarm, Severity::Warning, Fault::DockerPresent, "swarm leave"),
    (
        |f| f.managers.push(probe(Some("refused"), None)),
        Severity::Critical,
        Fault::ManagersUnreachable,
        "open port 2377/tcp",
    ),
    (
        |f| f.managers.push(probe(None, Some(600))),
        Severity::Warning,
        Fault::ClockWrong,
        "10 minutes ahead of the manager's",
    ),
    (|f| f.disk = Some(disk(99, true)), Severity::Critical, Fault::DiskFull, "is full"),
];

fn probe(error: Option<&str>, clock_ahead_seconds: Option<i64>) -> ManagerProbe {
    let addr = "192.0.2.1:2377".parse().unwrap();
    ManagerProbe { addr, error: error.map(str::to_owned), clock_ahead_seconds }
}

#[test]
fn each_obstacle_on_a_host_is_named_with_its_remedy() {
    assert_eq!(check_host(&facts(|_| {}), Timestamp(1)).findings, []);
    for (edit, severity, fault, text) in HOST_CASES {
        let found = check_host(&facts(edit), Timestamp(1)).findings;
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!((found[0].severity, found[0].fault), (*severity, *fault), "{found:?}");
        let shown = format!("{}. {}", found[0].what, found[0].remedy);
        assert!(shown.contains(text), "{shown}");
    }
    // Networks avoid a route that leaves room in the pool.
    let route = ("10.0.0.0/16".parse().unwrap(), "eth1".to_owned());
    assert_eq!(check_host(&facts(|f| f.routes.push(route)), Timestamp(1)).findings, []);
    // One manager that answers is enough.
    let managers = vec![probe(Some("refused"), None), probe(None, Some(1))];
    assert_eq!(check_host(&facts(|f| f.managers = managers), Timestamp(1)).findings, []);
}
