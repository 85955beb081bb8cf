//! Whole files, as they are read at the daemon's start.
use super::*;
use clap::Args;
use std::{
    env,
    net::SocketAddr,
    process,
    sync::atomic::{AtomicU32, Ordering},
};

/// The settings of a daemon with these flags and this file.
fn read(flags: &[&str], text: impl AsRef<[u8]>) -> Result<DaemonArguments, String> {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let file = env::temp_dir().join(format!("shoal-configuration-{}-{number}", process::id()));
    fs::write(&file, text).unwrap();
    let daemon = DaemonArguments::augment_args(Command::new("daemon"));
    let given = ["shoal", "daemon"].iter().chain(flags).map(OsString::from).collect();
    let read = Configuration::new(Command::new("shoal").subcommand(daemon), given, file.clone());
    let read = read.read().map_err(|error| format!("{error:#}"));
    fs::remove_file(file).unwrap();
    read
}

fn refusal(flags: &[&str], text: &str) -> String {
    read(flags, text).map(drop).unwrap_err()
}

#[test]
fn a_file_of_dockerd_sets_what_flags_set() {
    let file = r#"{
        "hosts": ["unix:///run/x.sock", "tcp://127.0.0.1:2375"],
        "labels": ["rack=r1", "zone=z1"],
        "data-root": "/srv/shoal",
        "debug": true,
        "ui": true,
        "insecure-registries": ["registry.example:5000"],
        "registry-mirrors": ["https://mirror.example"],
        "max-concurrent-downloads": 7,
        "proxies": { "http-proxy": "http://proxy.example:3128" },
        "dns": ["192.0.2.53"],
        "dns-forwards": ["corp.example=192.0.2.54"],
        "dns-listen": ["192.0.2.1", "192.0.2.1:5353"],
        "log-driver": "local",
        "log-opts": { "max-size": "10m", "max-file": "3" },
        "default-ulimits": { "nofile": { "Name": "nofile", "Soft": 1024, "Hard": 2048 } },
        "init": true,
        "bip": "10.8.0.1/24",
        "default-address-pools": [{ "base": "10.9.0.0/16", "size": 24 }],
        "live-restore": true,
        "tls": false,
        "features": { "buildkit": true },
        "storage-driver": "overlay2",
        "iptables": false,
        "group": null
    }"#;
    let read = read(&["--metrics-addr=127.0.0.1:1"], file).unwrap();
    assert_eq!(read.hosts, ["unix:///run/x.sock", "tcp://127.0.0.1:2375"]);
    assert_eq!(read.labels, ["rack=r1", "zone=z1"]);
    assert_eq!(read.data_root.to_str(), Some("/srv/shoal"));
    assert_eq!((read.level(), read.live_restore, read.ui), ("debug", Some(true), true));
    assert_eq!((read.containers.dns.len(), read.dns_forwards.len()), (1, 1));
    assert_eq!(read.dns_listen.iter().map(SocketAddr::port).collect::<Vec<_>>(), [53, 5353]);
    assert_eq!((read.group.as_str(), read.metrics_addr.port()), ("docker", 1));
    let defaults = read.containers.defaults().unwrap();
    assert_eq!((defaults.log.max_size, defaults.log.max_file), (Some(10_000_000), 3));
    assert_eq!((defaults.ulimits[0].soft, defaults.ulimits[0].hard), (1024, 2048));
    assert!(defaults.init);
    let addresses = read.networks.addresses().unwrap();
    assert_eq!(addresses.bridge, Some("10.8.0.1/24".parse().unwrap()));
    assert_eq!(addresses.pools, ["base=10.9.0.0/16,size=24".parse().unwrap()]);
    let registries = read.registries.config();
    assert_eq!(
        (registries.downloads, registries.mirrors.len(), registries.insecure.len()),
        (7, 1, 1)
    );
    assert_eq!(registries.http_proxy.as_deref(), Some("http://proxy.example:3128"));
}

#[test]
fn keys_that_are_flags_too_or_unknown_are_refused_in_dockerd_s_words() {
    let both = "the following directives are specified both as a flag and in the configuration \
        file: ";
    let flags = ["--label=a=b", "--debug", "--http-proxy=http://u:secret@h"];
    let file = r#"{ "labels": ["c=d", "e=f"], "debug": false, "http-proxy": "http://h" }"#;
    let conflicts = [
        "debug: (from flag: true, from file: false)",
        "http-proxy: (from flag: xxxxx, from file: http://h)",
        "labels: (from flag: [a=b], from file: [c=d e=f])",
    ];
    assert!(refusal(&flags, file).ends_with(&format!("{both}{}", conflicts.join(", "))));
    let unknown = "the following directives don't match any configuration option: colour, size";
    assert!(refusal(&[], r#"{ "colour": "red", "size": 1, "debug": true }"#).ends_with(unknown));
}

#[test]
fn a_mistake_is_named_with_its_line() {
    for (file, words) in [
        ("{\n  \"debug\": true,\n}", "invalid JSON: trailing comma at line 3"),
        ("{\n  // a comment\n}", "at line 2"),
        ("{\n\n  \"debug\": \"yes\"\n}", "debug (line 3): wrong type of value"),
        ("{\n  \"dns\": [\"x\"]\n}", "dns (line 2): invalid value 'x'"),
        ("{ \"dns-listen\": \"0.0.0.0\" }", "expected one address of this host"),
        ("{\n  \"storage-driver\": \"zfs\"\n}", "storage-driver (line 2): invalid value 'zfs'"),
        ("{\n  \"hosts\": [[]]\n}", "hosts (line 2): wrong type of value"),
        ("[]", "invalid JSON"),
    ] {
        let error = refusal(&[], file);
        assert!(error.contains(words), "{error}");
        assert!(error.starts_with("unable to configure the daemon with file /"), "{error}");
    }
}

#[test]
fn a_file_may_be_written_on_windows_or_empty() {
    let text = "{\r\n  \"labels\": [\"a=\u{e4}\"]\r\n}\r\n";
    let wide = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
    for file in [
        text.as_bytes().to_vec(),
        [&b"\xef\xbb\xbf"[..], text.as_bytes()].concat(),
        [&b"\xff\xfe"[..], &wide(u16::to_le_bytes)].concat(),
        [&b"\xfe\xff"[..], &wide(u16::to_be_bytes)].concat(),
    ] {
        assert_eq!(read(&[], file).unwrap().labels, ["a=\u{e4}"]);
    }
    assert!(read(&[], "\n").unwrap().labels.is_empty());
    assert!(read(&[], [0xff_u8]).is_err());
}

#[test]
fn only_a_file_that_was_named_has_to_exist() {
    let daemon = DaemonArguments::augment_args(Command::new("daemon"));
    let command = Command::new("shoal").subcommand(daemon);
    let missing = PathBuf::from("/nowhere/daemon.json");
    for (flags, fine) in [(&[][..], true), (&["--config-file=/nowhere/daemon.json"][..], false)] {
        let given = ["shoal", "daemon"].iter().chain(flags).map(OsString::from).collect();
        let read = Configuration::new(command.clone(), given, missing.clone()).read();
        assert_eq!(read.is_ok(), fine);
    }
}

#[test]
fn a_flag_of_dockerd_that_chooses_nothing_is_accepted_or_refused_with_the_reason() {
    let same = "--iptables=false --ip6tables=0 -s overlay2 --ip-forward --debug=false --ipv6=true \
                --exec-opt native.cgroupdriver=cgroupfs --oom-score-adjust -500 \
                --default-runtime=runc";
    let file = r#"{ "iptables": false, "userns-remap": "", "runtimes": {}, "storage-opts": [] }"#;
    assert!(!read(&same.split(' ').collect::<Vec<_>>(), file).unwrap().debug);
    for (flag, words) in [
        ("--iptables", "only false is supported: Shoal forwards packets in eBPF"),
        ("--storage-driver=zfs", "only overlay2 is supported: layers"),
        ("--userns-remap=default", "it is not supported: containers run in the host's user"),
        ("--bridge=br0", "only none is supported"),
    ] {
        let error = refusal(&[flag], "");
        assert!(error.contains(words), "{error}");
    }
    let file = r#"{ "runtimes": { "nvidia": { "path": "x", "args": [] } }, "rootless": true }"#;
    let error = refusal(&[], file);
    assert!(error.contains("calls no other runtime") && error.contains("needs root"), "{error}");
}

#[test]
fn defaults_of_containers_and_networks_are_read_in_dockerd_s_form() {
    let file = r#"{
        "default-cgroupns-mode": "host", "default-ipc-mode": "shareable", "default-shm-size": "1G",
        "no-new-privileges": true, "seccomp-profile": "unconfined", "icc": false, "ip": "127.0.0.1",
        "dns-search": ["corp.example", ""], "dns-opts": ["ndots:2"], "bridge": "",
        "default-network-opts": { "bridge": { "com.docker.network.driver.mtu": "1234" } }
    }"#;
    let arguments = read(&[], file).unwrap();
    let defaults = arguments.containers.defaults().unwrap();
    assert!(defaults.host_cgroupns && defaults.shareable_ipc && defaults.no_new_privileges);
    assert_eq!(defaults.shm_size, Some(1 << 30));
    assert_eq!(defaults.seccomp, shoal_containers::Seccomp::Unconfined);
    assert_eq!([defaults.dns.search, defaults.dns.options], [["corp.example"], ["ndots:2"]]);
    let networks = arguments.networks.addresses().unwrap();
    assert!(networks.closed && !networks.without_bridge && networks.publish_at.is_some());
    let option = "bridge=com.docker.network.driver.mtu=1234".parse().unwrap();
    assert_eq!(networks.default_options, [option]);
    for (flags, words) in [
        (&["--seccomp-profile=/nowhere"][..], "opening seccomp profile (/nowhere) failed"),
        (&["-b", "none", "--bip=10.8.0.1/24"], "--bridge=none and --bip"),
    ] {
        let error = format!("{:#}", read(flags, "").unwrap().check().unwrap_err());
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn an_empty_list_of_directories_turns_the_defaults_off() {
    let emptied = read(&[], r#"{"cdi-spec-dirs": [], "plugin-dirs": []}"#).unwrap();
    assert!(emptied.cdi_directories().is_empty());
    assert_eq!(emptied.plugin_directories(), shoal_volumes::PluginDirectories::only(Vec::new()));
    let unset = read(&[], "{}").unwrap();
    assert_eq!(unset.cdi_directories().len(), 2);
    assert_eq!(unset.plugin_directories(), shoal_volumes::PluginDirectories::default());
}

#[test]
fn every_list_with_default_values_can_be_emptied() {
    let daemon = DaemonArguments::augment_args(Command::new("daemon"));
    for argument in daemon.get_arguments() {
        let is_list = matches!(argument.get_action(), ArgAction::Append);
        if is_list && !argument.get_default_values().is_empty() {
            assert!(WITH_DEFAULTS.contains(&argument.get_long().unwrap()), "{}", argument.get_id());
        }
    }
}
