//! Checks the container specification of a service, except mounts and resources.
use super::{Verdict, check, mounts, privileges, unsupported};
use crate::error::invalid;
use shoal_container_spec::{check_health, check_service_host, ulimit};
use shoal_model::{container_references, docker};
use shoal_options::{
    capabilities, check_file_target, check_image, check_process_texts, check_sysctl, parse_signal,
};
use std::net::IpAddr;

/// Longest host name (Linux).
const MAX_HOSTNAME: usize = 64;

/// Checks a container with its templates expanded.
pub(super) fn container(spec: &docker::TaskSpecContainerSpec) -> Verdict {
    let image = spec.image.as_deref().unwrap_or_default();
    check(!image.is_empty(), "ContainerSpec: image reference must be provided")?;
    of("", check_image(image))?;
    process(spec)?;
    check(
        spec.stop_grace_period.unwrap_or(0) >= 0,
        "ContainerSpec: stop-grace-period cannot be negative",
    )?;
    let signal = spec.stop_signal.as_deref().unwrap_or_default();
    check(
        signal.is_empty() || parse_signal(signal).is_some(),
        format!("ContainerSpec.StopSignal: unknown signal {signal:?}"),
    )?;
    for reference in container_references(spec) {
        let path = reference.kind.path(reference.target.unwrap_or_default());
        let name = format!("{} {}: ", reference.kind, reference.name);
        of(&name, check_file_target(&path.to_string_lossy()))?;
    }
    for limit in spec.ulimits.iter().flatten() {
        of("Ulimits: ", ulimit(limit).check())?;
    }
    for (name, value) in spec.sysctls.iter().flatten() {
        of("Sysctls: ", check_sysctl(name, value))?;
    }
    let isolation = spec.isolation.map(|i| i.to_string()).unwrap_or_default();
    unsupported(!["", "default"].contains(&isolation.as_str()), "ContainerSpec.Isolation")?;
    let list = |list: &Option<Vec<String>>| list.clone().unwrap_or_default();
    let (add, drop) = (list(&spec.capability_add), list(&spec.capability_drop));
    of("", capabilities(&add, &drop).map(std::mem::drop))?;
    if let Some(asked) = &spec.privileges {
        privileges::privileges(asked)?;
    }
    if let Some(health) = &spec.health_check {
        self::health(health)?;
    }
    if let Some(config) = &spec.dns_config {
        dns(config)?;
    }
    for line in spec.hosts.iter().flatten() {
        check_service_host(line).map_err(|e| invalid(format!("ContainerSpec.Hosts: {e}")))?;
    }
    let adjusted = spec.oom_score_adj.unwrap_or(0);
    check(
        (-1000..=1000).contains(&adjusted),
        "ContainerSpec: OomScoreAdj must be from -1000 to 1000",
    )?;
    mounts::all(spec.mounts.as_deref().unwrap_or_default())
}

/// Adds the field's name to an error.
pub(super) fn of(field: &str, verdict: Result<(), String>) -> Verdict {
    verdict.map_err(|reason| invalid(format!("ContainerSpec: {field}{reason}")))
}

/// Command, environment, working directory, users and host name.
fn process(spec: &docker::TaskSpecContainerSpec) -> Verdict {
    let words = spec.command.iter().chain(&spec.args).flatten().cloned();
    let words: Vec<String> = words.collect();
    of("", check_process_texts(&words, spec.env.as_deref().unwrap_or_default()))?;
    let directory = spec.dir.as_deref().unwrap_or_default();
    let text = format!(
        "ContainerSpec.Dir: the working directory {directory:?} is invalid, it needs to be an absolute path"
    );
    check(directory.is_empty() || directory.starts_with('/') && !directory.contains('\0'), text)?;
    let users = spec.user.iter().chain(spec.groups.iter().flatten());
    for name in users {
        let sound = !name.contains(|c: char| c.is_control() || c.is_whitespace());
        check(sound, format!("ContainerSpec: {name:?} is not a user or group"))?;
        for number in name.split(':').filter_map(|part| part.parse::<u64>().ok()) {
            let text =
                format!("ContainerSpec: {name:?}: uids and gids must be in range 0-{}", i32::MAX);
            check(number <= i32::MAX as u64, text)?;
        }
    }
    let empty = spec.groups.iter().flatten().any(String::is_empty);
    check(!empty, "ContainerSpec.Groups: a group must have a name or number")?;
    let hostname = spec.hostname.as_deref().unwrap_or_default();
    let sound = !hostname.contains(|c: char| c.is_control() || c.is_whitespace() || c == '/');
    check(
        sound && hostname.len() <= MAX_HOSTNAME,
        format!(
            "ContainerSpec.Hostname: {hostname:?} must have at most {MAX_HOSTNAME} characters, without spaces and '/'"
        ),
    )
}

/// Each value becomes one word of `resolv.conf`.
fn dns(config: &docker::TaskSpecContainerSpecDnsConfig) -> Verdict {
    for server in config.nameservers.iter().flatten() {
        let text = format!("ContainerSpec.DNSConfig.Nameservers: {server:?} is not an ip address");
        check(server.parse::<IpAddr>().is_ok(), text)?;
    }
    for (field, words) in [("Search", &config.search), ("Options", &config.options)] {
        for word in words.iter().flatten() {
            let sound = !word.contains(|c: char| c.is_control() || c.is_whitespace());
            let text = format!("ContainerSpec.DNSConfig.{field}: {word:?} is not one word");
            check(sound && !word.is_empty(), text)?;
        }
    }
    Ok(())
}

/// A node checks the test only when it creates the container, which is too late for a service.
fn health(health: &docker::HealthConfig) -> Verdict {
    let kind = health.test.iter().flatten().next().map_or("NONE", String::as_str);
    let known = ["NONE", "CMD", "CMD-SHELL"].contains(&kind);
    check(known, format!("Unknown healthcheck type {kind:?} (expected \"CMD\")"))?;
    let words = health.test.as_ref().map_or(0, Vec::len);
    check(
        kind == "NONE" || words > 1,
        format!("Test in Healthcheck: {kind} specifies no command"),
    )?;
    check_health(health).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The verdict on a container with a field as clients send it.
    fn verdict_of(field: &str, value: Value) -> Result<(), String> {
        let mut spec = json!({ "Image": "web:1" });
        spec[field] = value;
        let spec = serde_json::from_value(spec).unwrap();
        container(&spec).map_err(|refusal| refusal.message)
    }

    #[test]
    fn what_docker_accepts_is_accepted() {
        for (field, value) in [
            ("Image", json!("localhost:5000/web@sha256:".to_owned() + &"0".repeat(64))),
            ("Env", json!(["A=1", "B=", "C", "D= x # \"y\" $z"])),
            (
                "Ulimits",
                json!([{ "Name": "nofile", "Soft": 600, "Hard": 800 }, { "Name": "core" }]),
            ),
            ("Sysctls", json!({ "net.core.somaxconn": "1024", "kernel.shmmax": "1" })),
            ("Init", json!(true)),
            ("Groups", json!(["audio", "77"])),
            ("User", json!("1000:1000")),
            ("Dir", json!("/not/there")),
            ("StopSignal", json!("SIGRTMIN+3")),
            ("Hostname", json!("db-1.example")),
            ("Hosts", json!(["host-gateway host.docker.internal", "10.0.0.1 a b"])),
            (
                "DNSConfig",
                json!({ "Nameservers": ["192.0.2.1"], "Search": ["corp.example", "."],
                "Options": ["ndots:2", "rotate"] }),
            ),
            (
                "Privileges",
                json!({ "NoNewPrivileges": true, "Seccomp": { "Mode": "unconfined" },
                "AppArmor": { "Mode": "disabled" } }),
            ),
            ("CapabilityAdd", json!(["CAP_NET_ADMIN", "sys_ptrace"])),
            ("TTY", json!(true)),
        ] {
            assert_eq!(verdict_of(field, value.clone()), Ok(()), "{field} {value}");
        }
    }

    #[test]
    fn containers_that_no_node_could_run_are_refused_by_field() {
        let big = format!("BIG={}", "x".repeat(128 << 10));
        let config = |target: &str| json!([{ "ConfigID": "c", "ConfigName": "site", "File": { "Name": target } }]);
        for (field, value, reason) in [
            ("Image", json!("Web:1"), "\"Web:1\" is not a valid repository/tag"),
            ("Env", json!(["=x"]), "invalid environment variable: \"=x\""),
            ("Env", json!([big]), "environment variable \"BIG\" has"),
            ("Ulimits", json!([{ "Name": "files", "Soft": 1, "Hard": 1 }]), "invalid ulimit type"),
            ("Ulimits", json!([{ "Name": "nofile", "Soft": 9, "Hard": 1 }]), "soft limit must be"),
            ("Sysctls", json!({ "vm.swappiness": "1" }), "sysctl 'vm.swappiness' is not allowed"),
            ("Groups", json!([""]), "a group must have a name"),
            ("User", json!("9999999999"), "must be in range"),
            ("Dir", json!("app"), "needs to be an absolute path"),
            ("StopSignal", json!("SIGNOPE"), "unknown signal \"SIGNOPE\""),
            ("Hostname", json!("x".repeat(65)), "at most 64 characters"),
            ("Hosts", json!(["db"]), "invalid entry \"db\""),
            ("Hosts", json!(["10.0.0.1 a\n10.0.0.2 b"]), "invalid entry"),
            ("DNSConfig", json!({ "Nameservers": ["dns"] }), "\"dns\" is not an ip address"),
            ("DNSConfig", json!({ "Search": ["a\nnameserver 192.0.2.1"] }), "DNSConfig.Search"),
            ("DNSConfig", json!({ "Options": ["a b"] }), "DNSConfig.Options: \"a b\""),
            ("CapabilityAdd", json!(["FLY"]), "unknown capability: \"CAP_FLY\""),
            (
                "Configs",
                config("/proc/sys/x"),
                "config site: target \"/proc/sys/x\" cannot be in /proc",
            ),
            ("Configs", config(&"x".repeat(256)), "a name longer than 255 bytes"),
            ("Isolation", json!("hyperv"), "Isolation is not supported"),
        ] {
            let error = verdict_of(field, value).unwrap_err();
            assert!(error.contains(reason), "{field}: {error}");
        }
    }
}
