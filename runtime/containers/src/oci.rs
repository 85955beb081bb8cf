//! Builds a container's OCI configuration for libcontainer. Has no side effects.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use shoal_options::Ulimit;

use crate::cgroup::MOUNT_POINT;
use crate::devices::Devices;
use crate::hidden_paths::{READ_ONLY_PATHS, masked_paths};
use crate::memory;
use crate::mount;
use crate::namespaces::{self, Joined};
use crate::process::Process;
use crate::spec::{ContainerSpec, Namespace, TerminalSize};
use crate::user::User;

/// Default size of `/dev/shm` in bytes (Docker's value).
const SHM_SIZE: i64 = 64 << 20;

/// Input for the configuration besides the specification.
pub(crate) struct Parts<'a> {
    pub(crate) spec: &'a ContainerSpec,
    pub(crate) process: &'a Process,
    pub(crate) identity: Identity<'a>,
    pub(crate) rootfs: &'a Path,
    /// `/<parent>/<id>`.
    pub(crate) cgroup: &'a str,
    /// Paths on the host and in the container of `hosts`, `hostname` and `resolv.conf`.
    pub(crate) network_files: &'a [(PathBuf, PathBuf)],
    /// Paths of its volumes on the host, by index in the mounts.
    pub(crate) volumes: &'a BTreeMap<usize, PathBuf>,
    /// Directory with its secrets and configs.
    pub(crate) files: &'a Path,
    /// Devices of the host.
    pub(crate) devices: &'a Devices,
    /// Containers whose namespaces it joins.
    pub(crate) joined: Joined,
    /// Whether the host has only cgroup version 2.
    pub(crate) unified: bool,
    /// Its directories in the hierarchies of version 1, by their paths in the container.
    pub(crate) v1_nodes: &'a BTreeMap<PathBuf, PathBuf>,
    /// Whether the container uses the host's network namespace.
    pub(crate) host_network: bool,
    /// Its working directory; `/` if the working directory can only be created inside the
    /// container.
    pub(crate) cwd: &'a str,
}

/// User, capabilities and AppArmor profile of a process in a container.
pub(crate) struct Identity<'a> {
    pub(crate) user: &'a User,
    pub(crate) capabilities: &'a BTreeSet<String>,
    /// Name of the AppArmor profile.
    pub(crate) app_armor: Option<&'a str>,
}

/// Builds the content of `config.json`.
pub(crate) fn config(parts: &Parts<'_>) -> Value {
    let Parts { spec, process, identity, cwd, .. } = parts;
    let terminal = (spec.tty, spec.terminal_size);
    let env = process.env_with_links(&spec.link_env);
    let object = process_object(spec, identity, (&process.args, &env), cwd, terminal);
    let mut config = json!({
        "ociVersion": "1.0.2",
        "process": object,
        "root": { "path": parts.rootfs, "readonly": spec.read_only },
        "mounts": mounts(parts),
        "linux": {
            "cgroupsPath": parts.cgroup,
            "namespaces": namespaces::oci(spec, parts.joined),
            "devices": parts.devices.nodes,
            // The shim writes all other limits.
            "resources": { "devices": parts.devices.rules },
            "maskedPaths": paths(spec, spec.masked_paths.as_ref(), masked_paths()),
            "readonlyPaths": paths(spec, spec.read_only_paths.as_ref(), &READ_ONLY_PATHS),
            "sysctl": sysctls(spec, parts.host_network),
        },
    });
    // libcontainer refuses names for the host's UTS namespace.
    if !spec.host_uts {
        config["hostname"] = json!(namespaces::hostname(spec));
        if let Some(domainname) = domainname(spec) {
            config["domainname"] = json!(domainname);
        }
    }
    config
}

/// Paths that are hidden or read-only: the container's own, else Docker's. A privileged container
/// has none.
fn paths<P: ToString>(
    spec: &ContainerSpec,
    own: Option<&Vec<String>>,
    default: &[P],
) -> Vec<String> {
    match own {
        _ if spec.privileged => Vec::new(),
        Some(own) => own.clone(),
        None => default.iter().map(P::to_string).collect(),
    }
}

fn domainname(spec: &ContainerSpec) -> Option<&str> {
    spec.domainname.as_deref().filter(|name| !name.is_empty())
}

/// Builds the OCI `process` object for a container's first process or an exec. The seccomp filter
/// is a file of its own ([`crate::seccomp::program`]). `size` is the terminal's size when the
/// process starts. `HOME` is that of the user, unless `env` has one.
pub(crate) fn process_object(
    spec: &ContainerSpec,
    Identity { user, capabilities, app_armor }: &Identity<'_>,
    (args, env): (&[String], &[String]),
    cwd: &str,
    (tty, size): (bool, Option<TerminalSize>),
) -> Value {
    let mut env = env.to_vec();
    // Without it, libcontainer asks the C library, which loads libraries of the image for that
    // while the process still has privileges and files of the host.
    if !env.iter().any(|entry| entry.strip_prefix("HOME=").is_some_and(|home| !home.is_empty())) {
        env.push(format!("HOME={}", user.home));
    }
    let mut process = json!({
        "terminal": tty,
        "user": { "uid": user.uid, "gid": user.gid, "additionalGids": user.groups },
        "args": args,
        "env": env,
        "cwd": cwd,
        "capabilities": {
            "bounding": capabilities, "effective": capabilities, "permitted": capabilities,
        },
    });
    if tty && let Some(TerminalSize { rows, columns }) = size {
        process["consoleSize"] = json!({ "height": rows, "width": columns });
    }
    if let Some(adjust) = spec.oom_score_adj {
        process["oomScoreAdj"] = json!(adjust);
    }
    if spec.no_new_privileges {
        process["noNewPrivileges"] = json!(true);
    }
    if let Some(profile) = app_armor {
        process["apparmorProfile"] = json!(profile);
    }
    let limit = |u: &Ulimit| json!({ "type": u.kernel_name(), "soft": u.soft(), "hard": u.hard() });
    if !spec.ulimits.is_empty() {
        process["rlimits"] = spec.ulimits.iter().map(limit).collect();
    }
    process
}

/// Kernel parameters: Docker's defaults, which let unprivileged programs ping and bind to any port,
/// then the container's own. In the host's network namespace the defaults are not set.
fn sysctls(spec: &ContainerSpec, host_network: bool) -> BTreeMap<&str, &str> {
    let mut all = BTreeMap::from([
        ("net.ipv4.ping_group_range", "0 2147483647"),
        ("net.ipv4.ip_unprivileged_port_start", "0"),
    ]);
    if host_network {
        all.clear();
    }
    all.extend(spec.sysctls.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    all
}

fn mounts(parts: &Parts<'_>) -> Vec<Value> {
    let spec = parts.spec;
    let kernel = |target: &str, kind: &str, options: &[&str]| json!({ "destination": target, "type": kind, "source": kind, "options": options });
    let access = if spec.privileged { "rw" } else { "ro" };
    let mut all = vec![
        kernel("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        kernel("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        kernel(
            "/dev/pts",
            "devpts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        kernel("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        kernel("/sys", "sysfs", &["nosuid", "noexec", "nodev", access]),
    ];
    if !spec.no_shared_memory {
        all.push(shared_memory(spec));
    }
    all.extend(cgroups(parts));
    let bind = |source: &Path, target: &Path, mode: &str| {
        json!({
            "destination": target, "type": "bind", "source": source,
            "options": ["rbind", "rprivate", mode],
        })
    };
    for (host, container) in &parts.devices.binds {
        all.push(bind(host, container, "rw"));
    }
    all.extend(mount::oci(&spec.mounts, parts.volumes));
    // After a volume at `/etc`, which would hide them.
    for (source, target) in parts.network_files {
        all.push(bind(source, target, if spec.read_only { "ro" } else { "rw" }));
    }
    // Last, so that no other mount hides a file.
    for (n, file) in spec.files.iter().enumerate() {
        all.push(json!({
            "destination": file.target, "type": "bind", "source": memory::path(parts.files, n),
            // The source mount is `noexec`. In the container, a config may be an executable script.
            "options": ["bind", "rprivate", "ro", "nosuid", "nodev", "rexec"],
        }));
    }
    all
}

/// The mounts in which a container finds its limits. It may write there only if the specification
/// says so. With version 1 libcontainer's own mount is always writable, so the others get binds.
fn cgroups(parts: &Parts<'_>) -> Vec<Value> {
    let mount = |source: &Path, target: &Path, kind: &str, own: &[&str]| {
        let options = [&["nosuid", "noexec", "nodev"], own].concat();
        json!({ "destination": target, "type": kind, "source": source, "options": options })
    };
    let root = |kind: &str, own: &[&str]| mount(kind.as_ref(), MOUNT_POINT.as_ref(), kind, own);
    if parts.spec.privileged || parts.spec.writable_cgroups {
        return vec![root("cgroup", &["rw"])];
    }
    if parts.unified {
        return vec![root("cgroup", &["ro"])];
    }
    let nodes = parts.v1_nodes.iter();
    let binds = nodes.map(|(target, node)| mount(node, target, "bind", &["bind", "ro"]));
    [root("tmpfs", &["mode=755", "size=64k"])].into_iter().chain(binds).collect()
}

/// `/dev/shm`. That of another container is mounted over it later, see
/// [`late_binds`](crate::late_binds).
fn shared_memory(spec: &ContainerSpec) -> Value {
    let options = ["nosuid", "noexec", "nodev"].map(str::to_owned);
    let (kind, source, own) = match spec.ipc {
        Namespace::Host => ("bind", "/dev/shm", ["rbind".to_owned(), "rw".to_owned()]),
        _ => {
            let size = spec.shm_size.filter(|bytes| *bytes > 0).unwrap_or(SHM_SIZE);
            ("tmpfs", "shm", ["mode=1777".to_owned(), format!("size={size}")])
        }
    };
    let options: Vec<String> = options.into_iter().chain(own).collect();
    json!({ "destination": "/dev/shm", "type": kind, "source": source, "options": options })
}

/// What `/etc/hosts` has in every network namespace but the host's.
const HOSTS: &str = "127.0.0.1\tlocalhost\n";

/// The same for IPv6, if the loopback interface has it.
const HOSTS_V6: &str = "::1\tlocalhost ip6-localhost ip6-loopback\nfe00::\tip6-localnet\n\
    ff00::\tip6-mcastprefix\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n";

/// Whether a container's kernel parameters leave IPv6 on its loopback interface.
fn has_v6_loopback(spec: &ContainerSpec) -> bool {
    let names = ["net.ipv6.conf.lo.disable_ipv6", "net.ipv6.conf.all.disable_ipv6"];
    names.iter().find_map(|name| spec.sysctls.get(*name)).is_none_or(|value| value.trim() != "1")
}

/// The content of `/etc/hosts`. `host` is the host's own file, for containers in its network
/// namespace. As in Docker, a container without IPv6 has no IPv6 addresses in it: its programs would
/// try `::1` for `localhost`.
pub fn hosts(spec: &ContainerSpec, host: Option<String>) -> String {
    let v6 = host.is_some() || has_v6_loopback(spec);
    let mut text = host.unwrap_or_else(|| match v6 {
        true => format!("{HOSTS}{HOSTS_V6}"),
        false => HOSTS.to_owned(),
    });
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    let hostname = namespaces::hostname(spec);
    for (address, name) in spec.hosts.iter().filter(|(address, _)| v6 || address.is_ipv4()) {
        let names = match domainname(spec) {
            Some(domainname) if *name == hostname => namespaces::full_name(name, domainname),
            _ => name.clone(),
        };
        text.push_str(&format!("{address}\t{names}\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    /// The configuration with no more than the specification asks for.
    fn built(spec: &ContainerSpec, devices: &Devices) -> Value {
        let process = Process {
            args: vec!["true".to_owned()],
            env: Vec::new(),
            cwd: "/".to_owned(),
            user: String::new(),
            stop_signal: libc::SIGTERM,
        };
        let user = User { uid: 0, gid: 0, groups: vec![], home: "/root".to_owned() };
        config(&Parts {
            spec,
            process: &process,
            identity: Identity { user: &user, capabilities: &BTreeSet::new(), app_armor: None },
            rootfs: Path::new("/rootfs"),
            cgroup: "/shoal/x",
            network_files: &[("/data/hostname".into(), "/etc/hostname".into())],
            volumes: &BTreeMap::new(),
            files: Path::new("/files"),
            devices,
            joined: Joined::default(),
            unified: false,
            v1_nodes: &[("/sys/fs/cgroup/pids".into(), "/c/pids/shoal/x".into())].into(),
            host_network: false,
            cwd: "/",
        })
    }

    /// The mount at this path; null if there is none.
    fn mount_at(config: &Value, path: &str) -> Value {
        let mounts = config["mounts"].as_array().unwrap();
        mounts.iter().rfind(|mount| mount["destination"] == path).cloned().unwrap_or_default()
    }

    #[test]
    fn a_volume_does_not_hide_the_network_files() {
        let mounts = vec![mount::Mount::tmpfs("/etc")];
        let spec = ContainerSpec { mounts, read_only: true, ..ContainerSpec::default() };
        let config = built(&spec, &Devices::default());
        let all = config["mounts"].as_array().unwrap();
        let place = |path: &str| all.iter().position(|mount| mount["destination"] == path);
        assert!(place("/etc") < place("/etc/hostname"));
        assert!(has(&mount_at(&config, "/etc/hostname"), "ro"));
    }

    fn has(mount: &Value, option: &str) -> bool {
        mount["options"].as_array().is_some_and(|all| all.iter().any(|it| it == option))
    }

    #[test]
    fn only_a_privileged_container_may_write_to_the_kernels_file_systems() {
        let plain = built(&ContainerSpec::default(), &Devices::default());
        assert!(has(&mount_at(&plain, "/sys"), "ro"));
        assert_eq!(mount_at(&plain, "/sys/fs/cgroup")["type"], "tmpfs");
        assert!(has(&mount_at(&plain, "/sys/fs/cgroup/pids"), "ro"));
        assert_eq!(plain["linux"]["maskedPaths"], json!(masked_paths()));
        assert_eq!(plain["linux"]["readonlyPaths"], json!(READ_ONLY_PATHS));
        let spec = ContainerSpec {
            privileged: true,
            masked_paths: Some(vec!["/proc/x".to_owned()]),
            ..ContainerSpec::default()
        };
        let privileged = built(&spec, &Devices::default());
        for path in ["/sys", "/sys/fs/cgroup"] {
            assert!(has(&mount_at(&privileged, path), "rw"), "{path}");
        }
        assert_eq!(privileged["linux"]["maskedPaths"], json!([]));
        assert_eq!(privileged["linux"]["readonlyPaths"], json!([]));
        let spec = ContainerSpec { writable_cgroups: true, ..ContainerSpec::default() };
        let manager = built(&spec, &Devices::default());
        assert!(has(&mount_at(&manager, "/sys/fs/cgroup"), "rw"));
        assert!(has(&mount_at(&manager, "/sys"), "ro"));
    }

    #[test]
    fn own_paths_replace_dockers() {
        let spec = ContainerSpec {
            masked_paths: Some(Vec::new()),
            read_only_paths: Some(vec!["/proc/x".to_owned()]),
            ..ContainerSpec::default()
        };
        let config = built(&spec, &Devices::default());
        assert_eq!(config["linux"]["maskedPaths"], json!([]));
        assert_eq!(config["linux"]["readonlyPaths"], json!(["/proc/x"]));
    }

    #[test]
    fn shared_memory_has_its_size_is_the_hosts_or_is_absent() {
        let shm = |spec| mount_at(&built(&spec, &Devices::default()), "/dev/shm");
        assert!(has(&shm(ContainerSpec::default()), "size=67108864"));
        assert_eq!(shm(ContainerSpec::default())["source"], "shm");
        let small = ContainerSpec { shm_size: Some(4096), ..ContainerSpec::default() };
        assert!(has(&shm(small), "size=4096"));
        let host = shm(ContainerSpec { ipc: Namespace::Host, ..ContainerSpec::default() });
        assert_eq!((&host["type"], &host["source"]), (&json!("bind"), &json!("/dev/shm")));
        let none = shm(ContainerSpec { no_shared_memory: true, ..ContainerSpec::default() });
        assert!(none.is_null(), "{none}");
    }

    #[test]
    fn a_container_without_ipv6_knows_no_ipv6_addresses() {
        let (v4, v6) = (IpAddr::from([10, 0, 0, 2]), IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, 2]));
        let mut spec = ContainerSpec {
            hosts: [v4, v6].map(|address| (address, "db".to_owned())).into(),
            ..ContainerSpec::default()
        };
        assert_eq!(hosts(&spec, None), format!("{HOSTS}{HOSTS_V6}10.0.0.2\tdb\nfd00::2\tdb\n"));
        spec.sysctls.insert("net.ipv6.conf.all.disable_ipv6".to_owned(), "1".to_owned());
        assert_eq!(hosts(&spec, None), format!("{HOSTS}10.0.0.2\tdb\n"));
        spec.sysctls.insert("net.ipv6.conf.lo.disable_ipv6".to_owned(), "0".to_owned());
        assert!(hosts(&spec, None).contains("::1\tlocalhost"));
    }

    #[test]
    fn names_are_those_of_the_container_or_of_the_host() {
        let spec = ContainerSpec {
            hostname: Some("db".to_owned()),
            domainname: Some("example.org".to_owned()),
            hosts: vec![
                ([10, 0, 0, 2].into(), "db".to_owned()),
                ([10, 0, 0, 3].into(), "web".to_owned()),
            ],
            ..ContainerSpec::default()
        };
        let own = built(&spec, &Devices::default());
        assert_eq!((&own["hostname"], &own["domainname"]), (&json!("db"), &json!("example.org")));
        let entries = "10.0.0.2\tdb.example.org db\n10.0.0.3\tweb\n";
        assert_eq!(hosts(&spec, None), format!("{HOSTS}{HOSTS_V6}{entries}"));
        assert_eq!(hosts(&spec, Some("# own".to_owned())), format!("# own\n{entries}"));
        let host = built(&ContainerSpec { host_uts: true, ..spec }, &Devices::default());
        assert!(host.get("hostname").is_none() && host.get("domainname").is_none());
    }

    #[test]
    fn devices_are_nodes_binds_and_rules() {
        let devices = Devices {
            nodes: vec![json!({ "path": "/dev/x" })],
            binds: vec![("/dev/y".into(), "/opt/y".into())],
            rules: vec![json!({ "allow": true, "access": "rwm" })],
        };
        let config = built(&ContainerSpec::default(), &devices);
        assert_eq!(config["linux"]["devices"], json!(devices.nodes));
        assert_eq!(config["linux"]["resources"], json!({ "devices": devices.rules }));
        assert_eq!(mount_at(&config, "/opt/y")["source"], "/dev/y");
    }

    fn process(spec: &ContainerSpec) -> Value {
        let user = User { uid: 0, gid: 0, groups: vec![], home: "/root".to_owned() };
        let identity = Identity { user: &user, capabilities: &BTreeSet::new(), app_armor: None };
        process_object(spec, &identity, (&[], &[]), "/", (false, None))
    }

    #[test]
    fn a_process_has_the_limits_and_privileges_asked_for_and_else_none() {
        let plain = process(&ContainerSpec::default());
        for absent in ["noNewPrivileges", "rlimits", "oomScoreAdj", "apparmorProfile"] {
            assert!(plain.get(absent).is_none(), "{absent}");
        }
        let ulimits = vec![Ulimit { name: "memlock".to_owned(), soft: 600, hard: -1 }];
        let spec = ContainerSpec { ulimits, no_new_privileges: true, ..ContainerSpec::default() };
        let own = process(&spec);
        assert_eq!(own["noNewPrivileges"], true);
        let limit = json!([{ "type": "RLIMIT_MEMLOCK", "soft": 600, "hard": u64::MAX }]);
        assert_eq!(own["rlimits"], limit);
    }

    #[test]
    fn a_process_has_the_home_of_its_user_unless_it_is_given_another() {
        let user = User { uid: 7, gid: 7, groups: vec![], home: "/".to_owned() };
        let identity = Identity { user: &user, capabilities: &BTreeSet::new(), app_armor: None };
        let env = |given: &[&str]| {
            let given: Vec<String> = given.iter().map(|entry| (*entry).to_owned()).collect();
            let spec = ContainerSpec::default();
            process_object(&spec, &identity, (&[], &given), "/", (false, None))["env"].take()
        };
        assert_eq!(env(&["A=b"]), json!(["A=b", "HOME=/"]));
        assert_eq!(env(&["HOME=/srv"]), json!(["HOME=/srv"]));
        assert_eq!(env(&["HOME="]), json!(["HOME=", "HOME=/"]), "the last one counts");
    }

    #[test]
    fn kernel_parameters_of_the_container_replace_dockers() {
        let mut spec = ContainerSpec::default();
        let name = "net.ipv4.ip_unprivileged_port_start";
        spec.sysctls.insert(name.to_owned(), "1024".to_owned());
        let all = sysctls(&spec, false);
        assert_eq!((all.len(), all[name]), (2, "1024"));
        assert!(sysctls(&ContainerSpec::default(), true).is_empty());
    }
}
