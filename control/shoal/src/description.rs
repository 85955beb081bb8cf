//! The daemon's description of itself and its host.
use crate::version;
use anyhow::{Result, bail};
use parking_lot::RwLock;
use rustix::system::uname;
use shoal_api::{DaemonInfo, DaemonSettings};
use shoal_common::{Durability, replace_file};
use shoal_containers::{
    Runtime, app_armor_fallback, enforces_selinux, has_journal, load_app_armor,
};
use shoal_links::has_ipv6;
use shoal_model::{NETWORK_DRIVERS, NodeDescription, Plugin, PluginKind, ProtocolLevel};
use shoal_options::LOG_DRIVERS;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Maximum length of a daemon's id, bytes.
const MAX_ENGINE_ID: usize = 128;

/// Collects the description. The daemon's id is created at the first start and saved in the data
/// root.
pub(crate) fn gather(data_root: &Path, exec_root: &Path, settings: DaemonSettings) -> DaemonInfo {
    let uname = uname();
    let text = |s: &std::ffi::CStr| s.to_string_lossy().into_owned();
    let cpus = std::thread::available_parallelism().map_or(1, |n| n.get());
    DaemonInfo {
        id: engine_id(data_root),
        hostname: text(uname.nodename()),
        kernel_version: text(uname.release()),
        operating_system: os_release("PRETTY_NAME").unwrap_or_else(|| "Linux".to_owned()),
        os_version: os_release("VERSION_ID").unwrap_or_default(),
        architecture: text(uname.machine()),
        cpus: i64::try_from(cpus).unwrap_or(i64::MAX),
        memory_bytes: memory_bytes(),
        has_ipv6: has_ipv6(),
        data_root: PathBuf::from(data_root),
        own_data_root: PathBuf::from(data_root),
        exec_root: PathBuf::from(exec_root),
        settings: Arc::new(RwLock::new(settings)),
        plugins: plugins(has_journal()),
        generic_resources: Vec::new(),
        warnings: Vec::new(),
        verifies_clients: false,
        version: version::VERSION.to_owned(),
        git_commit: version::commit().to_owned(),
    }
}

/// What containers lack on this host, for `docker info`. It is logged, too. Whether they get
/// their AppArmor profile is found by loading it.
pub(crate) fn warnings(runtime: &Runtime) -> Vec<String> {
    let missing = runtime.missing_controllers().iter().map(|controller| controller.missing());
    let selinux = "WARNING: SELinux is enforcing, but does not confine containers: they get no \
                   labels, so label= in --security-opt, :z and :Z have no effect";
    let mut all: Vec<String> =
        missing.chain(enforces_selinux().then(|| selinux.to_owned())).collect();
    if let Err(error) = load_app_armor() {
        all.push(match app_armor_fallback() {
            Some(name) => format!("WARNING: containers get the AppArmor profile {name}: {error}"),
            None => format!("WARNING: AppArmor does not confine containers: {error}"),
        });
    }
    for warning in &all {
        tracing::warn!("{}", warning.trim_start_matches("WARNING: "));
    }
    all
}

/// The description that the node sends to the managers.
pub(crate) fn description(daemon: &DaemonInfo) -> NodeDescription {
    NodeDescription {
        hostname: daemon.hostname.clone(),
        os: "linux".to_owned(),
        architecture: daemon.architecture.clone(),
        nano_cpus: daemon.cpus.saturating_mul(1_000_000_000),
        memory_bytes: daemon.memory_bytes,
        engine_version: daemon.version.clone(),
        level: ProtocolLevel::CURRENT,
        engine_labels: daemon.settings.read().labels.clone(),
        plugins: daemon.plugins.clone(),
        generic_resources: daemon.generic_resources.clone(),
        volumes: Vec::new(), // the agent fills them in
        disposable_volumes: Vec::new(),
        volume_marks: Some(Vec::new()),
        control_addr: None, // depends on the membership
        listen_port: None,
        other_addr: None,
        has_standby_duties: false,
        awaited_volumes: Default::default(),
        lost_anonymous_volumes: Vec::new(),
        copy_sequences: Default::default(),
        network_mounts: Vec::new(),
        data_format: shoal_model::DataFormat::NEWEST.into(),
        grants: Vec::new(),
        round_trip_ms: 0,
        host_networks: Default::default(), // the agent reads them
        accepts_aes: false,                // the agent asks the tunnel
    }
}

/// Drivers of this version that the host supports, in order. In Docker `none` is not listed as a
/// driver.
fn plugins(has_journal: bool) -> Vec<Plugin> {
    let usable = |name: &&str| *name != "none" && (has_journal || *name != "journald");
    let logs = LOG_DRIVERS.into_iter().filter(usable).map(|name| (PluginKind::Log, name));
    let networks = NETWORK_DRIVERS.map(|name| (PluginKind::Network, name));
    let all = logs.chain(networks).chain([(PluginKind::Volume, "local")]);
    all.map(|(kind, name)| Plugin { kind, name: name.to_owned() }).collect()
}

/// Parses `key=value` flags.
pub(crate) fn labels(given: &[String]) -> Result<BTreeMap<String, String>> {
    let mut labels = BTreeMap::new();
    for label in given {
        let Some((key, value)) = label.split_once('=').filter(|(k, _)| !k.is_empty()) else {
            bail!("bad label {label:?}: expected key=value");
        };
        if labels.insert(key.to_owned(), value.to_owned()).is_some() {
            bail!("label {key} is given twice");
        }
    }
    Ok(labels)
}

fn engine_id(data_root: &Path) -> String {
    let path = data_root.join("engine-id");
    match fs::read_to_string(&path) {
        // An operator may have chosen it, such as the machine's name in an inventory.
        Ok(id) if is_engine_id(id.trim()) => id.trim().to_owned(),
        _ => {
            let id = shoal_identity::id::new();
            // A full disk does not keep the daemon from starting.
            if let Err(error) = replace_file(&path, id.as_bytes(), Durability::PowerCut) {
                tracing::warn!(
                    %error, path = %path.display(),
                    "cannot save the daemon's id: it differs after the next start"
                );
            }
            id
        }
    }
}

/// Whether the text can be a daemon's id: one word.
fn is_engine_id(text: &str) -> bool {
    (1..=MAX_ENGINE_ID).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The value of a key in the distribution's `os-release`.
fn os_release(key: &str) -> Option<String> {
    let text = fs::read_to_string("/etc/os-release").ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    value.map(|value| value.trim_matches('"').to_owned())
}

fn memory_bytes() -> i64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|t| t.split_whitespace().next()).and_then(|n| n.parse::<i64>().ok());
    kib.unwrap_or(0).saturating_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engines_id_is_one_word() {
        assert!(is_engine_id("rack-7") && is_engine_id("2uswepmop930hhazbv7j1m8nc"));
        assert!(!is_engine_id("") && !is_engine_id("rack 7") && !is_engine_id("\0\0"));
    }

    #[test]
    fn only_a_host_with_a_journal_has_the_driver_for_it() {
        let logs = |has_journal| {
            let all = plugins(has_journal).into_iter().filter(|p| p.kind == PluginKind::Log);
            all.map(|plugin| plugin.name).collect::<Vec<_>>()
        };
        let without = ["fluentd", "gelf", "json-file", "local", "syslog"];
        assert_eq!(logs(false), without);
        let with = ["fluentd", "gelf", "journald", "json-file", "local", "syslog"];
        assert_eq!(logs(true), with);
    }
}
