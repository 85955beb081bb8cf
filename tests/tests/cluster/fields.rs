//! Container settings of a service. They are applied, or refused by name when the service is
//! created.

use crate::{
    fixture::{Scene, cluster},
    upstream::Serving,
};
use anyhow::ensure;
use shoal_tests::{RunningTask, WEB_IMAGE, patiently, wait_for};
use std::{
    fs,
    net::{Ipv4Addr, UdpSocket},
    path::Path,
};

#[test]
fn a_process_has_the_limits_parameters_and_groups_of_its_service() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let options = [
        &["--ulimit", "nofile=600:800", "--ulimit", "nproc=700", "--init", "--group", "77"][..],
        &["--sysctl", "net.core.somaxconn=1234", "--workdir", "/srv/not/there"],
        &["--host", "host.docker.internal:host-gateway", "--hostname", "db-{{.Task.Slot}}.example"],
    ];
    let task = scene.service("fields-all", 1, &options.concat(), &[]).remove(0);
    let output = |script: &str| cluster.exec(&task, script).unwrap().ok().unwrap();
    let limits =
        output("grep -E 'open files|processes' /proc/1/limits | awk '{ print $(NF-2), $(NF-1) }'");
    assert_eq!(limits.split_whitespace().collect::<Vec<_>>(), ["700", "700", "600", "800"]);
    assert_eq!(
        output("cat /proc/sys/net/core/somaxconn; id -G; pwd"),
        "1234\n0 77\n/srv/not/there"
    );
    assert_eq!(output("cat /proc/1/comm"), "docker-init");
    // The container has no network, but can resolve itself and its host.
    let own = output("ip -4 -o addr show eth0 | awk '{ print $4 }' | cut -d/ -f1");
    assert_eq!(output("hostname -i").trim(), own);
    assert_eq!(output("grep db-1 /etc/hosts").split_whitespace().nth(2), Some("db-1"));
    let host = output("grep host.docker.internal /etc/hosts");
    assert!(host.starts_with("172.17.0.1\t"), "{host}");
}

/// Reads a limit from the container's control group. The arguments are the file names for both
/// versions of the hierarchy.
fn limit(task: &RunningTask, controller: &str, [v1, v2]: [&str; 2]) -> String {
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", task.pid)).unwrap();
    let read = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => Path::new(group).join(v2),
            _ if controllers.split(',').any(|c| c == controller) => {
                Path::new(controllers).join(group).join(v1)
            }
            _ => return None,
        };
        fs::read_to_string(Path::new("/sys/fs/cgroup").join(file)).ok()
    };
    let found = groups.lines().find_map(read);
    found.unwrap_or_else(|| panic!("no {v1} or {v2}: {groups}")).trim().to_owned()
}

#[test]
fn a_service_s_user_rights_limits_mounts_and_stop_signal_are_those_of_its_process() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let options = [
        &["--user", "1234:4321", "--read-only", "--cap-drop", "ALL", "--stop-signal", "USR1"][..],
        &["--limit-memory", "64m", "--limit-cpu", "0.5", "--limit-pids", "50"],
        &["--mount", "type=tmpfs,dst=/scratch,tmpfs-size=1m,tmpfs-mode=1777"],
        &["--mount", "type=bind,src=/usr,dst=/host,readonly"],
    ];
    let command = ["sh", "-c", "trap 'exit 3' USR1; sleep 1000 & wait"];
    let task = scene.service("fields-held", 1, &options.concat(), &command).remove(0);
    let output = |script: &str| cluster.exec(&task, script).unwrap().ok().unwrap();
    let status = output("grep -E '^(Uid|Gid|CapEff|CapBnd):' /proc/1/status | awk '{ print $2 }'");
    assert_eq!(
        status.lines().collect::<Vec<_>>(),
        ["1234", "4321", &"0".repeat(16), &"0".repeat(16)]
    );
    let refused = cluster.exec(&task, "touch /x").unwrap().message().unwrap();
    assert!(refused.contains("Read-only file system"), "{refused}");
    let size = "echo x >/scratch/x; df -k /scratch | tail -n 1 | awk '{ print $2 }'";
    assert_eq!(output(size), "1024");
    // A tmpfs has no source.
    let id = format!("id={}", task.container);
    let list = ["ps", "--no-trunc", "-f", &id, "--format", "{{.Mounts}}"];
    let mounts = cluster.node(task.node).docker(&list).unwrap().ok().unwrap();
    assert_eq!(mounts, ",/usr");
    let memory = limit(&task, "memory", ["memory.limit_in_bytes", "memory.max"]);
    assert_eq!(memory, (64 << 20).to_string());
    assert_eq!(limit(&task, "pids", ["pids.max"; 2]), "50");
    // CPU time per period of 100 ms.
    let cpu = limit(&task, "cpu", ["cpu.cfs_quota_us", "cpu.max"]);
    assert_eq!(cpu.split(' ').next(), Some("50000"));
    // The process ignores SIGTERM. Without the configured signal it would be killed.
    scene.docker(&["service", "update", "-d", "--force", "fields-held"]);
    let ended = ["inspect", "-f", "{{.State.Status}} {{.State.ExitCode}}", &task.container];
    wait_for("the old container to end", patiently(), || {
        let ended = cluster.node(task.node).docker(&ended)?.ok()?;
        ensure!(ended == "exited 3", "{ended}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_service_has_name_servers_and_options_of_its_own() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("fields-dns", &[]);
    let (router, answer) = (Ipv4Addr::new(192, 0, 2, 254), Ipv4Addr::new(203, 0, 113, 9));
    let socket = cluster.wire().in_network(|| UdpSocket::bind((router, 53)).unwrap()).unwrap();
    let _serving = Serving::start(socket, answer);
    let options = ["--network", "fields-dns", "--dns", "192.0.2.254", "--dns-option", "ndots:2"];
    let options = [&options[..], &["--dns-search", "corp.example"]].concat();
    scene.begin("fields-web", 1, &["--network", "fields-dns"], &[]);
    let task = scene.service("fields-asker", 1, &options, &[]).remove(0);
    let conf = cluster.exec(&task, "cat /etc/resolv.conf").unwrap().ok().unwrap();
    assert_eq!(conf, "nameserver 127.0.0.11\nsearch corp.example\noptions ndots:2");
    wait_for("an answer of its own server", patiently(), || {
        let found = cluster.exec(&task, "nslookup -type=a www.example.net")?.stdout;
        ensure!(found.contains("203.0.113.9"), "{found}");
        let found = cluster.exec(&task, "nslookup -type=a fields-web.")?.stdout;
        ensure!(!found.contains("203.0.113.9") && found.contains("Name:"), "{found}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn what_no_node_could_carry_out_is_refused_when_the_service_is_made() {
    let cluster = cluster();
    for (options, reason) in [
        (&["--ulimit", "files=1"][..], "invalid ulimit type"),
        (&["--sysctl", "vm.swappiness=1"], "sysctl 'vm.swappiness' is not allowed"),
        (&["--log-driver", "splunk"], "log driver \"splunk\" is not supported"),
        (&["--log-driver", "json-file", "--log-opt", "max-size=big"], "max-size=big"),
        (&["--stop-signal", "SIGNOPE"], "unknown signal"),
        (&["--isolation", "hyperv"], "Isolation is not supported"),
        (&["--cap-add", "FLY"], "unknown capability"),
        (&["--workdir", "there"], "needs to be an absolute path"),
    ] {
        let fixed = ["service", "create", "-d", "--name", "fields-refused"];
        let args = [&fixed, options, &[WEB_IMAGE]].concat();
        let output = cluster.node(0).docker(&args).unwrap().message().unwrap();
        assert!(output.contains(reason), "{options:?}: {output}");
    }
}

#[test]
fn logs_are_read_whatever_the_driver_but_none() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let script = "echo hello; trap 'exit 0' TERM; sleep 1000 & wait";
    let command = ["sh", "-c", script];
    let local = ["--log-driver", "local", "--log-opt", "max-size=1m"];
    scene.begin("fields-none", 1, &["--log-driver", "none"], &command);
    let task = scene.service("fields-local", 1, &local, &command).remove(0);
    wait_for("the line", patiently(), || {
        let output = cluster.node(task.node).docker(&["logs", &task.container])?.ok()?;
        ensure!(output == "hello", "{output}");
        let output = cluster.node(0).docker(&["service", "logs", "--raw", "fields-local"])?.ok()?;
        ensure!(output == "hello", "{output}");
        Ok(())
    })
    .unwrap();
    let task = scene.tasks("fields-none", 1).remove(0);
    let output = cluster.node(task.node).docker(&["logs", &task.container]).unwrap();
    let output = output.message().unwrap();
    assert!(output.contains("configured logging driver does not support reading"), "{output}");
}

#[test]
fn a_service_can_be_on_its_nodes_own_networks() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let task = scene.service("fields-host", 1, &["--network", "host"], &[]).remove(0);
    let node = cluster.node(task.node);
    // A task runs before its server listens.
    let url = format!("http://{}/", node.addr());
    let answer =
        wait_for("the task's server", patiently(), || cluster.client(0).http_get(&url)).unwrap();
    assert_eq!(answer.status, 200, "the task serves at its node's own address");
    let hostname = cluster.exec(&task, "hostname").unwrap().ok().unwrap();
    assert_eq!(hostname, node.name());
    let apart = scene.service("fields-none", 1, &["--network", "none"], &[]).remove(0);
    let links = cluster.exec(&apart, "ls /sys/class/net").unwrap().ok().unwrap();
    assert_eq!(links, "lo");
    for (task, mode) in [(&task, "host"), (&apart, "none")] {
        let shown = ["inspect", "-f", "{{.HostConfig.NetworkMode}}", &task.container];
        assert_eq!(cluster.node(task.node).docker(&shown).unwrap().ok().unwrap(), mode);
    }
    scene.network("fields-inner", &["--internal"]);
    let both = ["--network", "fields-inner", "--network", "bridge"];
    let task = scene.service("fields-bridge", 1, &both, &[]).remove(0);
    let routes = cluster.exec(&task, "ip -4 route").unwrap().ok().unwrap();
    assert!(routes.contains("default via 172.17.0.1"), "{routes}");
    let more = ["--network", "host", "--network", "fields-inner"];
    let fixed = ["service", "create", "-d", "--name", "fields-refused"];
    let refused = cluster.node(0).docker(&[&fixed[..], &more, &[WEB_IMAGE]].concat()).unwrap();
    let refused = refused.message().unwrap();
    assert!(refused.contains("can be on no other network"), "{refused}");
}

#[test]
fn a_network_has_the_address_range_gateway_and_mtu_of_its_creation() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let options = [
        &["--subnet", "10.203.0.0/16", "--gateway", "10.203.5.1", "--ip-range", "10.203.5.0/29"][..],
        &["--opt", "com.docker.network.driver.mtu=1200", "--opt", "encrypted=false"],
    ];
    scene.network("fields-range", &options.concat());
    let task = scene.probe("fields-ranged", "fields-range");
    let output = |script: &str| cluster.exec(&task, script).unwrap().ok().unwrap();
    assert_eq!(output("cat /sys/class/net/eth0/mtu").trim(), "1200");
    let address = output("ip -4 -o addr show eth0 | awk '{ print $4 }' | cut -d/ -f1");
    let last: u8 = address.trim().strip_prefix("10.203.5.").unwrap().parse().unwrap();
    assert!(last < 8 && last != 1, "{address}");
}
