//! Tests what containers share with the host and with each other: devices, namespaces, `/dev`.

use std::fs;
use std::path::Path;

use crate::common::{Home, exec, logged, logs, run, run_to_end, script, shell};
use shoal_containers::{ContainerSpec, Device, Mount, Namespace, Stream};

/// A name of the host, with a line break.
fn of_host(name: &str) -> String {
    let path = Path::new("/proc/sys/kernel").join(name);
    fs::read_to_string(path).expect("every kernel has this file")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_in_the_hosts_pid_namespace_sees_its_processes_and_leaves_none() {
    let home = Home::new();
    let runtime = home.runtime().await;
    // The background process holds the output open.
    let text = "cat /proc/1/comm; sleep 1000 & exit 3";
    let spec = ContainerSpec { pid: Namespace::Host, init: Some(true), ..script("host", text) };
    let id = spec.id.clone();
    let (code, out, err) = run_to_end(&runtime, spec).await;
    assert_eq!((code, out), (3, fs::read_to_string("/proc/1/comm").unwrap()), "{err}");
    let notes = fs::read_to_string(home.bundle(&id).join("shim.log")).unwrap();
    assert_eq!(notes, "", "the background process was not killed");
    assert!(!home.v2_node(&id).exists());

    let spec = ContainerSpec { pid: Namespace::Host, ..script("killed", "exec sleep 1000") };
    let id = run(&runtime, spec).await;
    let _session = runtime.exec(&id, shell("exec sleep 1000")).await.unwrap();
    runtime.signal(&id, 9).await.unwrap();
    assert_eq!(runtime.wait(&id).await.unwrap().code, 137);
    assert!(!home.v2_node(&id).exists(), "the process of the exec was not killed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_joins_the_processes_and_the_memory_of_another() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let text = "echo shared > /dev/shm/file; echo ready; exec sleep 1000";
    let first = run(&runtime, script("first", text)).await;
    logged(&runtime, &first, "ready").await;
    let joins = |name: &str, text: &str| ContainerSpec {
        pid: Namespace::Container(first.clone()),
        ipc: Namespace::Container(first.clone()),
        ..script(name, text)
    };
    let text =
        "tr '\\0' ' ' </proc/1/cmdline; cat /dev/shm/file; touch /dev/mqueue/queue /dev/shm/new";
    let (code, out, err) = run_to_end(&runtime, joins("second", text)).await;
    assert_eq!((code, out.as_str()), (0, "sleep 1000 shared\n"), "{err}");
    let (_, out, err) = exec(&runtime, &first, shell("ls /dev/mqueue /dev/shm")).await;
    assert_eq!(out, "/dev/mqueue:\nqueue\n\n/dev/shm:\nfile\nnew\n", "{err}");

    runtime.remove(&first, true).await.unwrap();
    let late = runtime.create(joins("late", "true")).await.unwrap().id;
    let error = runtime.start(&late).await.unwrap_err().to_string();
    let reason = format!("failed to join PID namespace: container {first} is not running");
    assert!(error.contains(&reason), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_privileged_container_mounts_has_all_devices_and_may_create_cgroups() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let text = "mount -t tmpfs none /tmp && echo mounted; grep Seccomp: /proc/self/status; \
        grep CapEff /proc/self/status; test -c /dev/kmsg && echo kmsg; \
        mkdir /sys/fs/cgroup/inner /sys/fs/cgroup/memory/inner 2>/dev/null; \
        test -d /sys/fs/cgroup/inner && echo cgroup; \
        grep -q ' /proc/sys ' /proc/self/mountinfo || echo writable";
    let spec = ContainerSpec { privileged: true, ..script("all", text) };
    let id = spec.id.clone();
    let (_, out, err) = run_to_end(&runtime, spec).await;
    let own = fs::read_to_string("/proc/self/status").unwrap();
    let capabilities = own.lines().find(|line| line.starts_with("CapBnd")).unwrap();
    let capabilities = capabilities.replace("CapBnd", "CapEff");
    let expected = format!("mounted\nSeccomp:\t0\n{capabilities}\nkmsg\ncgroup\nwritable\n");
    assert_eq!(out, expected, "{err}");
    // The exit status is published when the cgroups are removed, with those below them.
    assert!(!home.v2_node(&id).exists());
    let v1 = Path::new("/sys/fs/cgroup/memory").join(&home.cgroup_parent).join(&id);
    assert!(!v1.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_reads_its_limits_and_cannot_change_them() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let text = "cd /sys/fs/cgroup; \
        for file in memory/memory.limit_in_bytes memory.max cpu/cpu.cfs_quota_us cpu.max \
            pids/pids.max pids.max; do \
            test -e $file || continue; cut -d' ' -f1 $file; \
            echo 99999999 2>&1 > $file | grep -o Read-only; \
        done";
    let spec = ContainerSpec {
        memory: Some(64 << 20),
        nano_cpus: Some(500_000_000),
        pids: Some(20),
        ..script("limited", text)
    };
    let (_, out, err) = run_to_end(&runtime, spec).await;
    assert_eq!(out, "67108864\nRead-only\n50000\nRead-only\n20\nRead-only\n", "{err}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_manages_cgroups_accepts_execs() {
    let home = Home::new();
    let runtime = home.runtime().await;
    // As Docker and systemd do in a container. On a host with cgroup version 1 nothing of it works.
    let text = "cd /sys/fs/cgroup; mkdir init; \
        for pid in $(cat cgroup.procs); do echo $pid > init/cgroup.procs; done; \
        echo +pids > cgroup.subtree_control; grep ^0: /proc/self/cgroup; echo ready; \
        exec sleep 1000";
    let id = run(&runtime, ContainerSpec { privileged: true, ..script("all", text) }).await;
    logged(&runtime, &id, "ready").await;
    let of_first = logs(&runtime, &id, Stream::Stdout).await.replace("ready\n", "");
    let unified = !Path::new("/sys/fs/cgroup/memory").exists();
    assert_eq!(of_first, if unified { "0::/init\n" } else { "0::/\n" });
    let (code, out, err) = exec(&runtime, &id, shell("grep ^0: /proc/self/cgroup")).await;
    assert_eq!((code, out), (0, of_first), "{err}");
    runtime.remove(&id, true).await.unwrap();
    assert!(!home.v2_node(&id).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_can_use_its_devices_and_no_others() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let with = |name: &str, host: &str, text: &str| ContainerSpec {
        devices: vec![Device {
            host: host.into(),
            container: "/dev/mine".into(),
            access: "w".to_owned(),
        }],
        ..script(name, text)
    };
    let text = "dd if=/dev/null of=/dev/mine count=0 2>/dev/null && echo usable; \
        mknod /dev/other c 10 237 && dd if=/dev/other of=/dev/null count=0 || echo refused";
    let (_, out, err) = run_to_end(&runtime, with("one", "/dev/kmsg", text)).await;
    assert_eq!(out, "usable\nrefused\n", "{err}");
    // Programs that make a root file system in a container need this.
    let text = "mkdir /new && mknod /new/null c 1 3 && echo lost > /new/null && echo usable; \
        mknod /new/other c 10 237 && dd if=/new/other of=/dev/null count=0 || echo refused";
    let (_, out, err) = run_to_end(&runtime, script("own", text)).await;
    assert_eq!(out, "usable\nrefused\n", "{err}");

    let id = runtime.create(with("none", "/dev/nosuch", "true")).await.unwrap().id;
    let error = runtime.start(&id).await.unwrap_err().to_string();
    let reason = "error gathering device information while adding custom device \"/dev/nosuch\": \
        no such file or directory";
    assert!(error.contains(reason), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn names_and_the_size_of_shared_memory_are_those_asked_for() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let text = "cat /proc/sys/kernel/hostname /proc/sys/kernel/domainname /etc/hostname; \
        echo $HOSTNAME; df -k /dev/shm | tail -n 1 | tr -s ' ' | cut -d ' ' -f 2";
    let own = ContainerSpec {
        hostname: Some("db".to_owned()),
        domainname: Some("example.org".to_owned()),
        shm_size: Some(8 << 20),
        ..script("own", text)
    };
    let (_, out, err) = run_to_end(&runtime, own).await;
    assert_eq!(out, "db\nexample.org\ndb\ndb\n8192\n", "{err}");
    let host = ContainerSpec { host_uts: true, ..script("host", text) };
    let (_, out, err) = run_to_end(&runtime, host).await;
    let (name, domain) = (of_host("hostname"), of_host("domainname"));
    assert_eq!(out, format!("{name}{domain}{name}{name}65536\n"), "{err}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_replaces_dev_and_a_device_replaces_another() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let dev = home.dir.path().join("dev");
    fs::create_dir(&dev).unwrap();
    fs::write(dev.join("file"), "").unwrap();
    let mounts = vec![Mount::bind(&dev, "/dev", false), Mount::tmpfs("/dev/cache")];
    let spec = ContainerSpec { mounts, ..script("dev", "ls /dev; touch /dev/cache/x /dev/new") };
    let (_, out, err) = run_to_end(&runtime, spec).await;
    assert_eq!(out, "cache\nfile\n", "{err}");
    assert!(dev.join("new").exists() && !dev.join("cache/x").exists());

    let mounts = vec![Mount::bind("/dev/zero", "/dev/random", false)];
    let text = "head -c 4 /dev/random | tr '\\0' 0";
    let spec = ContainerSpec { mounts, ..script("random", text) };
    assert_eq!(run_to_end(&runtime, spec).await, (0, "0000".to_owned(), String::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn shares_and_sets_of_cpus_apply_from_the_start() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let spec = ContainerSpec {
        cpu_shares: Some(512),
        cpu_quota: Some(20_000),
        cpu_period: Some(50_000),
        cpuset_cpus: Some("0".to_owned()),
        // Ignored where the kernel has no weights.
        blkio_weight: Some(300),
        ..script("cpu", "grep Cpus_allowed_list /proc/self/status; exec sleep 1000")
    };
    let id = run(&runtime, spec).await;
    logged(&runtime, &id, "Cpus_allowed_list:\t0\n").await;
    let shares = home.limit(&id, "cpu", "cpu.shares", "cpu.weight");
    assert!(["512", "59"].contains(&shares.as_str()), "{shares}");
    let quota = home.limit(&id, "cpu", "cpu.cfs_quota_us", "cpu.max");
    assert!(["20000", "20000 50000"].contains(&quota.as_str()), "{quota}");
    runtime.remove(&id, true).await.unwrap();
}
