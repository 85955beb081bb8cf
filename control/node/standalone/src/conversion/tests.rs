//! Requests as clients send them, and what becomes of each field.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use shoal_containers::{
    BindOptions, ContainerDefaults, ContainerSpec, Controller, Device, DiskLimit, DiskMeasure,
    ImageMount, LogConfig, Mount, Namespace, Propagation, Seccomp, TerminalSize, VolumeMount,
};
use shoal_model::docker::HostConfig;
use shoal_model::gojson;

use super::{Node, convert, merge_update};
use crate::error::StandaloneError;
use crate::request::Request;

const ID: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// Another container of the node: of a task, or one that a client has created.
fn other(reference: &str) -> Option<ContainerSpec> {
    if let Some(mode) = match reference {
        "sharing" | "id-of-sharing" => Some("shareable"),
        "closed" | "id-of-closed" => Some("private"),
        _ => None,
    } {
        let id = format!("id-of-{}", reference.trim_start_matches("id-of-"));
        let request = Some(json!({ "HostConfig": { "IpcMode": mode } }));
        return Some(ContainerSpec { id, request, ..ContainerSpec::default() });
    }
    if let Some(mode) = match reference {
        "in-network-of-other" => Some("container:id-of-other"),
        "in-host-network" => Some("host"),
        // Ids of removed containers, which others have as their names.
        "removed-1" => Some("container:removed-2"),
        "removed-2" => Some("container:removed-1"),
        _ => None,
    } {
        let request = Some(json!({ "HostConfig": { "NetworkMode": mode } }));
        return Some(ContainerSpec { request, ..ContainerSpec::default() });
    }
    let volume =
        VolumeMount { name: "db".to_owned(), target: "/data".into(), ..Default::default() };
    let spec = ContainerSpec {
        id: "id-of-other".to_owned(),
        name: "other".to_owned(),
        hostname: Some("its-host".to_owned()),
        mounts: vec![Mount::bind("/srv", "/srv", false), Mount::Volume(volume)],
        ..ContainerSpec::default()
    };
    ["other", "id-of-other"].contains(&reference).then_some(spec)
}

type Converted = Result<(ContainerSpec, Vec<String>, Request), StandaloneError>;

fn run(body: Value) -> Converted {
    run_with(&ContainerDefaults::default(), body)
}

fn run_with(defaults: &ContainerDefaults, body: Value) -> Converted {
    convert_with(defaults, Request::new(gojson::from_value(&body).unwrap()))
}

fn convert_with(defaults: &ContainerDefaults, request: Request) -> Converted {
    convert_on(request, defaults, &[], false)
}

fn convert_on(
    mut request: Request,
    defaults: &ContainerDefaults,
    missing_controllers: &[Controller],
    selinux: bool,
) -> Converted {
    let cpus = BTreeSet::from([0, 1]);
    let node = Node {
        hostname: "node",
        cpus: &cpus,
        memory_nodes: &BTreeSet::from([0]),
        limits_swap: true,
        missing_controllers,
        selinux,
        defaults,
        container: &other,
    };
    convert(ID, &mut request, node).map(|(spec, warnings)| (spec, warnings, request))
}

fn spec(body: Value) -> ContainerSpec {
    run(body).unwrap().0
}

/// The container of a request that has only a `HostConfig`.
fn host(config: Value) -> ContainerSpec {
    spec(json!({ "HostConfig": config }))
}

#[test]
fn a_list_of_clients_needs_the_containers_own_network() {
    let labels = json!({ "shoal.policy.allow-clients": "192.0.2.1" });
    let on = |mode| run(json!({ "Labels": labels, "HostConfig": { "NetworkMode": mode } }));
    assert!(on("bridge").is_ok());
    for mode in ["host", "container:other"] {
        assert!(on(mode).unwrap_err().to_string().contains("has no effect"));
    }
}

#[test]
fn what_the_command_line_sends_by_default_is_a_plain_container() {
    let (spec, warnings, request) = run(json!({
        "Hostname": "", "Domainname": "", "User": "", "AttachStdin": false, "AttachStdout": true,
        "AttachStderr": true, "Tty": false, "OpenStdin": false, "StdinOnce": false, "Env": null,
        "Cmd": ["sh"], "Image": "alpine", "Volumes": {}, "WorkingDir": "", "Entrypoint": null,
        "OnBuild": null, "Labels": {},
        "HostConfig": {
            "Binds": null, "ContainerIDFile": "", "LogConfig": { "Type": "", "Config": {} },
            "NetworkMode": "default", "PortBindings": {},
            "RestartPolicy": { "Name": "no", "MaximumRetryCount": 0 }, "AutoRemove": false,
            "VolumeDriver": "", "VolumesFrom": null, "ConsoleSize": [24, 80], "CapAdd": null,
            "CapDrop": null, "CgroupnsMode": "", "Dns": [], "DnsOptions": [], "DnsSearch": [],
            "ExtraHosts": null, "GroupAdd": null, "IpcMode": "", "Cgroup": "", "Links": null,
            "OomScoreAdj": 0, "PidMode": "", "Privileged": false, "PublishAllPorts": false,
            "ReadonlyRootfs": false, "SecurityOpt": null, "UTSMode": "", "UsernsMode": "",
            "ShmSize": 0, "Isolation": "", "CpuShares": 0, "Memory": 0, "NanoCpus": 0,
            "CgroupParent": "", "BlkioWeight": 0, "BlkioWeightDevice": [],
            "BlkioDeviceReadBps": [], "BlkioDeviceWriteBps": [], "BlkioDeviceReadIOps": [],
            "BlkioDeviceWriteIOps": [], "CpuPeriod": 0, "CpuQuota": 0, "CpuRealtimePeriod": 0,
            "CpuRealtimeRuntime": 0, "CpusetCpus": "", "CpusetMems": "", "Devices": [],
            "DeviceCgroupRules": null, "DeviceRequests": null, "MemoryReservation": 0,
            "MemorySwap": 0, "MemorySwappiness": -1, "OomKillDisable": false, "PidsLimit": 0,
            "Ulimits": [], "CpuCount": 0, "CpuPercent": 0, "IOMaximumIOps": 0,
            "IOMaximumBandwidth": 0, "MaskedPaths": null, "ReadonlyPaths": null,
        },
        "NetworkingConfig": { "EndpointsConfig": { "default": {} } },
    }))
    .unwrap();
    assert_eq!(warnings, Vec::<String>::new());
    assert_eq!(spec.hostname.as_deref(), Some("0123456789ab"));
    assert_eq!(spec.terminal_size, Some(TerminalSize { rows: 24, columns: 80 }));
    let shm_size = Some(64 << 20);
    let plain = ContainerSpec { id: ID.to_owned(), shm_size, ..ContainerSpec::default() };
    let text = |spec: &ContainerSpec| {
        let mut fields = serde_json::to_value(spec).unwrap();
        fields["hostname"] = Value::Null;
        fields["terminal_size"] = Value::Null;
        fields["oom_score_adj"] = Value::Null;
        fields
    };
    assert_eq!(text(&spec), text(&plain));
    let endpoints = request.networking_config.endpoints_config.unwrap();
    assert_eq!(endpoints.keys().collect::<Vec<_>>(), ["bridge"]);
    assert_eq!(request.host_config.network_mode.unwrap(), "bridge");
}

#[test]
fn links_name_existing_containers_except_on_networks_of_users() {
    let stored = |config: Value| {
        let (.., request) = run(json!({ "HostConfig": config })).unwrap();
        request.host_config.links.unwrap()
    };
    assert_eq!(stored(json!({ "Links": ["id-of-other:db"] })), ["other:db"]);
    assert_eq!(stored(json!({ "Links": ["in-network-of-other:db"] })), ["other:db"]);
    assert_eq!(stored(json!({ "NetworkMode": "front", "Links": ["later:db"] })), ["later:db"]);
}

#[test]
fn the_nodes_defaults_complete_a_request_and_are_stored_with_it() {
    let options = BTreeMap::from([("max-size".to_owned(), "1m".to_owned())]);
    let log = LogConfig::parse("local", options).unwrap();
    let ulimits = vec!["nofile=1:2".parse().unwrap()];
    let defaults = ContainerDefaults { log, ulimits, ..ContainerDefaults::default() };
    let (spec, _, request) = run_with(&defaults, json!({})).unwrap();
    assert_eq!((spec.log.driver.name(), spec.log.max_size), ("local", Some(1_000_000)));
    let host = request.to_json()["HostConfig"].take();
    assert_eq!(host["LogConfig"], json!({ "Type": "local", "Config": { "max-size": "1m" } }));
    assert_eq!(host["Ulimits"], json!([{ "Name": "nofile", "Soft": 1, "Hard": 2 }]));

    let own = json!({
        "LogConfig": { "Type": "json-file" },
        "Ulimits": [{ "Name": "nofile", "Soft": 3, "Hard": 4 }],
    });
    let (spec, ..) = run_with(&defaults, json!({ "HostConfig": own })).unwrap();
    assert_eq!((spec.log.driver.name(), spec.log.max_size), ("json-file", None));
    assert_eq!((spec.ulimits.len(), spec.ulimits[0].soft), (1, 3));
}

#[test]
fn the_fields_of_the_first_process_reach_it() {
    let spec = spec(json!({
        "Hostname": "box", "Domainname": "example", "User": "app", "Env": ["A=b"], "Tty": true,
        "OpenStdin": true, "StdinOnce": true, "WorkingDir": "/srv/", "Labels": { "a": "b" },
        "StopSignal": "SIGQUIT", "StopTimeout": 3, "Shell": ["/bin/ash", "-c"],
        "Healthcheck": { "Test": ["CMD-SHELL", "x"], "Interval": 2_000_000_000, "Retries": 4 },
        "HostConfig": { "GroupAdd": ["audio"], "Init": true, "ReadonlyRootfs": true },
    }));
    assert_eq!(
        (spec.hostname.as_deref(), spec.domainname.as_deref()),
        (Some("box"), Some("example"))
    );
    assert_eq!((spec.user.as_deref(), spec.working_dir.as_deref()), (Some("app"), Some("/srv")));
    assert!(spec.tty && spec.open_stdin && spec.stdin_once && spec.read_only);
    assert_eq!(spec.init, Some(true));
    assert_eq!((spec.env, spec.groups), (vec!["A=b".to_owned()], vec!["audio".to_owned()]));
    assert_eq!((spec.labels["a"].as_str(), spec.stop_grace), ("b", Duration::from_secs(3)));
    let health = spec.health.unwrap();
    assert_eq!(health.test, ["CMD", "/bin/ash", "-c", "x"]);
    assert_eq!((health.interval, health.retries), (Some(Duration::from_secs(2)), Some(4)));
}

#[test]
fn binds_are_directories_or_volumes() {
    let mounts = |bind: &str| host(json!({ "Binds": [bind], "VolumeDriver": "nfs" })).mounts;
    let bind = |propagation, read_only| {
        let options = BindOptions { propagation, create_source: true, ..BindOptions::default() };
        Mount::Bind { source: "/a".into(), target: "/b".into(), read_only, options }
    };
    let volume = |no_copy, read_only| {
        Mount::Volume(VolumeMount {
            name: "db".to_owned(),
            named: true,
            target: "/b".into(),
            driver: "nfs".to_owned(),
            no_copy,
            read_only,
            ..VolumeMount::default()
        })
    };
    for (text, expected) in [
        ("/a:/b", bind(Propagation::Rprivate, false)),
        ("/a/./x/..:/b/", bind(Propagation::Rprivate, false)),
        ("/a:/b:ro,Z,rslave", bind(Propagation::Rslave, true)),
        ("/a:/b:cached", bind(Propagation::Rprivate, false)),
        ("db:/b", volume(false, false)),
        ("db:/b:ro,nocopy", volume(true, true)),
    ] {
        assert_eq!(mounts(text), [expected], "{text}");
    }
    for (text, reason) in [
        ("/a:b", "invalid volume specification: '/a:b': invalid mount config for type \"bind\""),
        ("/a:/", "destination can't be '/'"),
        ("/a:ro", "invalid volume specification: '/a:ro'"),
        ("/a:/b:ro,rw", "invalid mode: ro,rw"),
        ("/a:/b:fast", "invalid mode: fast"),
        ("/a:/b:nocopy", "field VolumeOptions must not be specified"),
        ("db:/b:shared", "field BindOptions must not be specified"),
        (":/b", "invalid volume specification"),
        ("/a:/b:ro:x", "invalid volume specification"),
    ] {
        let error = run(json!({ "HostConfig": { "Binds": [text] } })).unwrap_err().to_string();
        assert!(error.contains(reason), "{text}: {error}");
    }
}

#[test]
fn mounts_of_all_fields_are_one_list() {
    let targets = |body: Value| {
        let mounts = spec(body).mounts;
        mounts.iter().map(|mount| mount.target().display().to_string()).collect::<Vec<_>>()
    };
    let body = json!({
        "Volumes": { "/anonymous": {}, "/b": {} },
        "HostConfig": {
            "VolumesFrom": ["other:ro"], "Binds": ["/x:/srv"],
            "Tmpfs": { "/run": "size=64m,uid=5,exec,gid=6" },
            "Mounts": [{ "Type": "volume", "Source": "v", "Target": "/b" }],
        },
    });
    assert_eq!(targets(body.clone()), ["/anonymous", "/b", "/data", "/run", "/srv"]);
    let mounts = spec(body).mounts;
    assert!(matches!(&mounts[0], Mount::Volume(v) if v.name.is_empty()));
    assert!(matches!(&mounts[1], Mount::Volume(v) if v.name == "v" && v.named));
    assert!(matches!(&mounts[2], Mount::Volume(v) if v.name == "db" && v.read_only && v.no_copy));
    assert!(matches!(&mounts[2], Mount::Volume(v) if !v.named), "as in the other container");
    let memory = Mount::Tmpfs {
        target: "/run".into(),
        size: Some(64 << 20),
        mode: None,
        read_only: false,
        exec: true,
        shared: false,
        options: ["uid=5", "gid=6"].map(str::to_owned).to_vec(),
    };
    assert_eq!(mounts[3], memory);
    assert!(
        matches!(&mounts[4], Mount::Bind { source, read_only: false, .. } if source.ends_with("x"))
    );
}

#[test]
fn mounts_below_read_only_binds_stay_writable_for_earlier_clients() {
    let below = |flat_read_only: bool| {
        let mount = json!({ "Type": "bind", "Source": "/b", "Target": "/b", "ReadOnly": true });
        let host = json!({ "VolumesFrom": ["other:ro"], "Binds": ["/a:/a:ro"], "Mounts": [mount] });
        let request = Request::new(gojson::from_value(&json!({ "HostConfig": host })).unwrap());
        let request = Request { flat_read_only, ..request };
        let (spec, _, _) = convert_with(&ContainerDefaults::default(), request).unwrap();
        let flat = spec.mounts.iter().filter_map(|mount| match mount {
            Mount::Bind { target, options, .. } => {
                Some((target.display().to_string(), options.read_only_non_recursive))
            }
            _ => None,
        });
        flat.collect::<BTreeMap<_, _>>()
    };
    let expected = |own: bool| {
        BTreeMap::from([("/a", own), ("/b", own), ("/srv", false)].map(|(t, f)| (t.to_owned(), f)))
    };
    assert_eq!(below(true), expected(true), "those of another container stay as they are");
    assert_eq!(below(false), expected(false));
}

#[test]
fn an_image_may_be_mounted_in_part() {
    let mounts = host(json!({
        "Mounts": [{
            "Type": "image", "Source": "web:1", "Target": "/pages/",
            "ImageOptions": { "Subpath": "srv/www" },
        }],
    }))
    .mounts;
    let expected = ImageMount {
        image: "web:1".to_owned(),
        target: "/pages".into(),
        subpath: Some("srv/www".to_owned()),
        ..ImageMount::default()
    };
    assert_eq!(mounts, [Mount::Image(expected)]);
}

#[test]
fn the_size_of_a_tmpfs_may_be_a_part_of_the_memory() {
    let mounts = host(json!({ "Tmpfs": { "/run": "size=50%" } })).mounts;
    let [Mount::Tmpfs { size: None, options, .. }] = mounts.as_slice() else {
        panic!("{mounts:?}");
    };
    assert_eq!(options, &["size=50%"]);
}

#[test]
fn a_tmpfs_may_be_shared_with_namespaces_of_the_container() {
    for (options, expected) in [("ro,shared", true), ("rshared,private", false), ("", false)] {
        let mounts = host(json!({ "Tmpfs": { "/run": options } })).mounts;
        let [Mount::Tmpfs { shared, .. }] = mounts.as_slice() else { panic!("{mounts:?}") };
        assert_eq!(*shared, expected, "{options}");
    }
}

#[test]
fn mounts_that_cannot_be_are_named() {
    for (config, reason) in [
        (json!({ "Binds": ["/a:/b", "/c:/b/"] }), "Duplicate mount point: /b"),
        (json!({ "Binds": ["/a:/b"], "Tmpfs": { "/b": "" } }), "Duplicate mount point: /b"),
        (json!({ "VolumesFrom": ["none"] }), "No such container: none"),
        (json!({ "VolumesFrom": ["other:nocopy"] }), "invalid mode: nocopy"),
        (json!({ "Tmpfs": { "run": "" } }), "mount path must be absolute"),
        (
            json!({ "Tmpfs": { "/run": "mpol=local" } }),
            "the tmpfs option \"mpol\" is not supported",
        ),
        (json!({ "Tmpfs": { "/run": "uid=me" } }), "invalid tmpfs option \"uid=me\""),
        (json!({ "Tmpfs": { "/run": "size=x" } }), "invalid tmpfs option \"size=x\""),
        (
            json!({ "Mounts": [{ "Type": "npipe", "Source": "a", "Target": "/b" }] }),
            "a mount of type \"npipe\" is not supported",
        ),
        (
            json!({ "Mounts": [{ "Type": "image", "Target": "/b" }] }),
            "invalid mount config for type \"image\": field Source must not be empty",
        ),
        (
            json!({ "Mounts": [{ "Type": "bind", "Source": "a", "Target": "/b" }] }),
            "invalid mount config for type \"bind\": invalid mount path: 'a'",
        ),
        (
            json!({ "Mounts": [{ "Type": "volume", "Source": "a", "Target": "/b",
                "VolumeOptions": { "Subpath": "../c" } }] }),
            "subpath must be a relative path within the volume",
        ),
        (
            json!({ "Mounts": [{ "Type": "tmpfs", "Source": "a", "Target": "/b" }] }),
            "field Source must not be specified",
        ),
        (
            json!({ "Mounts": [{ "Type": "tmpfs", "Target": "/b", "BindOptions": {} }] }),
            "field BindOptions must not be specified",
        ),
    ] {
        let error = run(json!({ "HostConfig": config })).unwrap_err().to_string();
        assert!(error.contains(reason), "{reason:?} is not in: {error}");
    }
}

#[test]
fn limits_have_dockers_meaning() {
    const MIB: i64 = 1 << 20;
    let swap = |memory: i64, both: i64| {
        host(json!({ "Memory": memory * MIB, "MemorySwap": both * MIB })).swap
    };
    assert_eq!(swap(100, 300), Some(200 * MIB));
    assert_eq!(swap(100, 100), Some(0));
    assert_eq!(swap(100, 0), Some(100 * MIB), "as much swap as memory");
    assert_eq!(host(json!({ "Memory": 100 * MIB, "MemorySwap": -1 })).swap, Some(-1));
    assert_eq!(host(json!({ "MemorySwap": -1 })).swap, None);
    let spec = host(json!({
        "NanoCpus": 1_500_000_000, "CpuShares": 512, "CpusetCpus": "0-1", "CpusetMems": "0",
        "PidsLimit": 50, "OomScoreAdj": -500, "MemoryReservation": 50 * MIB, "BlkioWeight": 300,
        "ShmSize": 8 * MIB, "Ulimits": [{ "Name": "nofile", "Soft": 6, "Hard": 8 }],
    }));
    assert_eq!((spec.nano_cpus, spec.cpu_shares), (Some(1_500_000_000), Some(512)));
    assert_eq!(
        (spec.cpuset_cpus.as_deref(), spec.cpuset_mems.as_deref()),
        (Some("0-1"), Some("0"))
    );
    assert_eq!((spec.pids, spec.oom_score_adj), (Some(50), Some(-500)));
    assert_eq!((spec.memory_reservation, spec.blkio_weight), (Some(50 * MIB), Some(300)));
    assert_eq!((spec.shm_size, spec.ulimits[0].hard), (Some(8 * MIB), 8));
    let quota = host(json!({ "CpuQuota": 50_000, "CpuPeriod": 100_000, "PidsLimit": -1 }));
    assert_eq!(
        (quota.cpu_quota, quota.cpu_period, quota.pids),
        (Some(50_000), Some(100_000), None)
    );
    let (_, warnings, _) = run(json!({ "HostConfig": { "OomKillDisable": true } })).unwrap();
    assert!(warnings[0].contains("OomKillDisable discarded"), "{warnings:?}");
}

#[test]
fn single_disks_have_limits() {
    let rate = |value: i64| json!([{ "Path": "/dev/a", "Rate": value }]);
    let spec = host(json!({
        "BlkioDeviceReadBps": rate(1), "BlkioDeviceWriteBps": rate(2),
        "BlkioDeviceReadIOps": rate(3), "BlkioDeviceWriteIOps": rate(0),
        "BlkioWeightDevice": [{ "Path": "/dev/b", "Weight": 500 }],
    }));
    let expected = [
        ("/dev/a", DiskMeasure::BytesRead, 1),
        ("/dev/a", DiskMeasure::BytesWritten, 2),
        ("/dev/a", DiskMeasure::Reads, 3),
        ("/dev/b", DiskMeasure::Weight, 500),
    ];
    let limit =
        |(path, measure, value): (&str, _, _)| DiskLimit { path: path.into(), measure, value };
    assert_eq!(spec.disk_limits, expected.map(limit));
}

#[test]
fn namespaces_are_the_containers_own_the_hosts_or_those_of_another_container() {
    let of_host = host(json!({ "PidMode": "host", "IpcMode": "host", "UTSMode": "host",
        "CgroupnsMode": "host", "UsernsMode": "host" }));
    assert_eq!((&of_host.pid, &of_host.ipc), (&Namespace::Host, &Namespace::Host));
    assert!(of_host.host_uts && of_host.host_cgroupns);
    assert_eq!(of_host.hostname.as_deref(), Some("node"));
    assert_eq!(host(json!({ "NetworkMode": "host" })).hostname.as_deref(), Some("node"));
    let config = json!({ "PidMode": "container:other", "NetworkMode": "container:other" });
    let (spec, _, request) = run(json!({ "HostConfig": config })).unwrap();
    assert_eq!(spec.pid, Namespace::Container("id-of-other".to_owned()));
    assert_eq!(spec.hostname.as_deref(), Some("its-host"));
    assert_eq!(request.host_config.network_mode.as_deref(), Some("container:id-of-other"));
    assert_eq!(request.config.hostname, None, "a client can send the request back");
    let none = host(json!({ "IpcMode": "none" }));
    assert!(none.ipc == Namespace::Own && none.no_shared_memory);
    let shared = host(json!({ "IpcMode": "container:other" }));
    assert_eq!(shared.ipc, Namespace::Container("id-of-other".to_owned()));
}

#[test]
fn docker_compose_2_exposes_ranges_of_ports() {
    let (_, _, request) = run(json!({ "ExposedPorts": { "6000-6001": {} } })).unwrap();
    assert_eq!(request.config.exposed_ports.unwrap(), ["6000/tcp", "6001/tcp"]);
}

#[test]
fn a_cgroup_is_made_in_the_one_that_is_asked_for() {
    let parent = |path: &str| host(json!({ "CgroupParent": path })).cgroup_parent;
    assert_eq!(parent(""), None);
    assert_eq!(parent("limited").as_deref(), Some("/limited"));
    assert_eq!(parent("/a/../../b/").as_deref(), Some("/b"));
}

#[test]
fn both_names_select_the_default_app_armor_profile() {
    for option in ["apparmor=docker-default", "apparmor=shoal-default"] {
        assert!(!host(json!({ "SecurityOpt": ["apparmor=unconfined", option] })).no_app_armor);
    }
}

#[test]
fn privileges_and_devices_reach_the_container() {
    let profile = r#"{"defaultAction":"SCMP_ACT_ALLOW"}"#;
    let spec = host(json!({
        "Privileged": true, "CapAdd": ["NET_ADMIN"], "CapDrop": ["CHOWN"],
        "SecurityOpt": ["no-new-privileges", format!("seccomp={profile}"), "apparmor=unconfined",
            "label=disable", "systempaths=unconfined"],
        "Sysctls": { "net.core.somaxconn": "1024" }, "DeviceCgroupRules": ["c 42:* rmw"],
        "Devices": [{ "PathOnHost": "/dev/fuse", "PathInContainer": "", "CgroupPermissions": "rw" }],
    }));
    assert!(spec.privileged && spec.no_new_privileges && spec.no_app_armor);
    assert_eq!(
        (spec.cap_add, spec.cap_drop),
        (vec!["NET_ADMIN".to_owned()], vec!["CHOWN".to_owned()])
    );
    assert!(matches!(spec.seccomp, Seccomp::Profile(_)));
    assert_eq!((spec.masked_paths, spec.read_only_paths), (Some(vec![]), Some(vec![])));
    let access = "rw".to_owned();
    let fuse = Device { host: "/dev/fuse".into(), container: "/dev/fuse".into(), access };
    assert_eq!((spec.devices, spec.device_rules), (vec![fuse], vec!["c 42:* rmw".to_owned()]));
    let plain = host(json!({ "SecurityOpt": ["seccomp=unconfined", "no-new-privileges:false"] }));
    assert_eq!((plain.seccomp, plain.no_new_privileges), (Seccomp::Unconfined, false));
    let writes = |option: &str| host(json!({ "SecurityOpt": [option] })).writable_cgroups;
    assert!(writes("writable-cgroups") && writes("writable-cgroups=true"));
    assert!(!writes("writable-cgroups=false"));
}

#[test]
fn what_docker_refuses_or_this_version_lacks_is_refused_by_name() {
    let invalid = |error: &StandaloneError| matches!(error, StandaloneError::Invalid(_));
    let joined = |more: Value| {
        let mut config = json!({ "NetworkMode": "container:other" });
        config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        config
    };
    for (config, reason) in [
        (
            json!({ "AutoRemove": true, "RestartPolicy": { "Name": "always" } }),
            "can't create 'AutoRemove' container with restart policy",
        ),
        (
            json!({ "RestartPolicy": { "Name": "always", "MaximumRetryCount": 3 } }),
            "maximum retry count can only be used with 'on-failure'",
        ),
        (
            json!({ "RestartPolicy": { "Name": "on-failure", "MaximumRetryCount": -1 } }),
            "maximum retry count cannot be negative",
        ),
        (json!({ "Runtime": "kata" }), "unknown or invalid runtime name: kata"),
        (json!({ "Isolation": "hyperv" }), "invalid isolation (hyperv)"),
        (json!({ "Memory": 1000 }), "Minimum memory limit allowed is 6MB"),
        (json!({ "MemorySwap": 9_000_000 }), "You should always set the Memory limit"),
        (
            json!({ "Memory": 9_000_000, "MemorySwap": 8_000_000 }),
            "Minimum memoryswap limit should be larger",
        ),
        (json!({ "MemorySwappiness": 101 }), "valid memory swappiness range is 0-100"),
        (json!({ "NanoCpus": 3_000_000_000_i64 }), "there are only 2 CPUs available"),
        (json!({ "NanoCpus": 1, "CpuQuota": 5000 }), "Nano CPUs and CPU Quota cannot both be set"),
        (json!({ "CpuPeriod": 5 }), "CPU cfs period can not be less than 1ms"),
        (json!({ "CpusetCpus": "0-" }), "Invalid value 0- for cpuset cpus"),
        (
            json!({ "CpusetCpus": "1-2" }),
            "Requested CPUs are not available - requested 1-2, available: 0-1",
        ),
        (
            json!({ "CpusetMems": "1" }),
            "Requested memory nodes are not available - requested 1, available: 0",
        ),
        (json!({ "OomScoreAdj": 2000 }), "range for oom score adj is [-1000, 1000]"),
        (json!({ "PidMode": "container:none" }), "No such container: none"),
        (
            json!({ "BlkioWeightDevice": [{ "Path": "/dev/a", "Weight": 5 }] }),
            "invalid weight for device /dev/a: 5",
        ),
        (
            json!({ "BlkioDeviceReadBps": [{ "Path": "/dev/a", "Rate": -1 }] }),
            "invalid rate for device /dev/a: -1",
        ),
        (json!({ "PidMode": "private" }), "invalid PID mode: private"),
        (json!({ "IpcMode": "odd" }), "invalid IPC mode: odd"),
        (json!({ "UTSMode": "private" }), "invalid UTS mode: private"),
        (json!({ "SecurityOpt": ["colour=red"] }), "invalid --security-opt 2: \"colour=red\""),
        (json!({ "SecurityOpt": ["colour"] }), "invalid --security-opt 1: \"colour\""),
        (
            json!({ "SecurityOpt": ["writable-cgroups=1"] }),
            "invalid --security-opt 2: \"writable-cgroups=1\"",
        ),
        (json!({ "SecurityOpt": ["seccomp={}"] }), "the seccomp profile is not valid"),
        (json!({ "CapAdd": ["FLY"] }), "invalid CapAdd: unknown capability: \"CAP_FLY\""),
        (json!({ "Sysctls": { "kernel.panic": "1" } }), "sysctl 'kernel.panic' is not allowed"),
        (json!({ "ExtraHosts": ["db"] }), "bad format for add-host: \"db\""),
        (json!({ "Links": ["a:b:c"] }), "bad format for links: a:b:c"),
        (json!({ "Links": ["other", "none:db"] }), "could not get container for none: No such"),
        (json!({ "Links": ["bogus:db"] }), "could not get container for bogus"),
        (json!({ "Links": ["removed-1:db"] }), "could not get container for removed-2"),
        (json!({ "Links": ["in-host-network:db"] }), "host type networking can't be used with"),
        (json!({ "PortBindings": { "80/tcp": [{ "HostPort": "x" }] } }), "invalid port"),
        (json!({ "LogConfig": { "Type": "splunk" } }), "log driver \"splunk\" is not supported"),
        (json!({ "Devices": [{ "PathOnHost": "fuse" }] }), "\"fuse\" is not an absolute path"),
        (
            json!({ "Devices": [{ "PathOnHost": "/dev/a", "CgroupPermissions": "rx" }] }),
            "invalid device mode: rx",
        ),
        (joined(json!({ "Dns": ["1.1.1.1"] })), "conflicting options: dns and the network mode"),
        (
            joined(json!({ "PublishAllPorts": true })),
            "conflicting options: port publishing and the container type network mode",
        ),
        (joined(json!({ "Links": ["a"] })), "container type network can't be used with links"),
        (json!({ "NetworkMode": "container:" }), "invalid container format container:<name|id>"),
        (json!({ "NetworkMode": "container" }), "invalid container format container:<name|id>"),
    ] {
        let error = run(json!({ "HostConfig": config })).unwrap_err();
        assert!(invalid(&error) && error.to_string().contains(reason), "{reason:?}: {error}");
    }
    for (config, field) in [
        (json!({ "StorageOpt": { "size": "5G" } }), "HostConfig.StorageOpt"),
        (json!({ "DeviceRequests": [{ "Count": -1, "Options": { "a": "b" } }] }), "--gpus"),
        (json!({ "SecurityOpt": ["apparmor=mine"] }), "AppArmor profile \"mine\""),
    ] {
        let error = run(json!({ "HostConfig": config })).unwrap_err();
        let unsupported = matches!(&error, StandaloneError::Unsupported(_));
        assert!(unsupported && error.to_string().contains(field), "{field}: {error}");
    }
    for (body, reason) in [
        (json!({ "WorkingDir": "srv" }), "the working directory 'srv' is invalid"),
        (json!({ "StopSignal": "SIGNO" }), "invalid signal: SIGNO"),
        (json!({ "Env": ["A=b", "=foo"] }), "invalid environment variable: =foo"),
        (json!({ "Env": [""] }), "invalid environment variable: "),
        (json!({ "Hostname": "x".repeat(65) }), "is too long (maximum 64 bytes)"),
        (json!({ "Healthcheck": { "Interval": 5 } }), "Interval in Healthcheck cannot be less"),
        (
            json!({ "Hostname": "x", "HostConfig": { "NetworkMode": "container:other" } }),
            "conflicting options: hostname and the network mode",
        ),
        (
            json!({ "Hostname": "x", "HostConfig": { "UTSMode": "host" } }),
            "conflicting options: hostname and the UTS mode",
        ),
    ] {
        let error = run(body).unwrap_err();
        assert!(invalid(&error) && error.to_string().contains(reason), "{reason:?}: {error}");
    }
}

#[test]
fn on_a_network_with_names_a_linked_container_may_be_created_later() {
    host(json!({ "NetworkMode": "app", "Links": ["none:db"] }));
}

#[test]
fn an_update_cannot_put_memory_with_swap_below_the_memory_that_stays() {
    let limits = |value: Value| serde_json::from_value::<HostConfig>(value).unwrap();
    let mut host = limits(json!({ "Memory": 300, "MemorySwap": 500 }));
    let refused = merge_update(&mut host, limits(json!({ "MemorySwap": 200 }))).unwrap_err();
    assert!(refused.contains("should be larger than already set memory limit"), "{refused}");
    merge_update(&mut host, limits(json!({ "MemorySwap": 400 }))).unwrap();
    assert_eq!((host.memory, host.memory_swap), (Some(300), Some(400)));
}

#[test]
fn what_this_host_cannot_enforce_is_discarded_with_a_warning() {
    let host = json!({
        "Memory": 64 << 20, "MemorySwap": 128 << 20, "PidsLimit": 9, "CpuShares": 0,
        "SecurityOpt": ["label=disable", "label=level:s0"],
    });
    let request = Request::new(gojson::from_value(&json!({ "HostConfig": host })).unwrap());
    let missing = [Controller::Memory, Controller::CpuShares];
    let converted = convert_on(request, &ContainerDefaults::default(), &missing, true);
    let (spec, warnings, request) = converted.unwrap();
    assert_eq!((spec.memory, spec.swap, spec.pids), (None, None, Some(9)));
    assert_eq!(request.to_json()["HostConfig"]["Memory"], 0);
    let [memory, label] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(memory.starts_with("Your kernel does not support memory limit capabilities"));
    assert!(label.starts_with("--security-opt label=level:s0 has no effect"), "{label}");
}

#[test]
fn the_nodes_modes_hold_where_a_request_names_none() {
    let defaults = ContainerDefaults {
        host_cgroupns: true,
        shareable_ipc: true,
        shm_size: Some(1 << 20),
        no_new_privileges: true,
        ..ContainerDefaults::default()
    };
    let of = |host: Value| {
        let (spec, _, request) = run_with(&defaults, json!({ "HostConfig": host })).unwrap();
        let ipc = request.host_config.ipc_mode.unwrap();
        (spec.host_cgroupns, ipc, spec.shm_size, spec.no_new_privileges)
    };
    let open = json!({ "CgroupnsMode": "", "IpcMode": "", "ShmSize": 0 });
    assert_eq!(of(open), (true, "shareable".to_owned(), Some(1 << 20), true));
    let own = json!({
        "CgroupnsMode": "private", "IpcMode": "private", "ShmSize": 4096,
        "SecurityOpt": ["no-new-privileges=false"],
    });
    assert_eq!(of(own), (false, "private".to_owned(), Some(4096), false));
}
