//! `--security-opt`, privileges and namespaces.
use super::{Parsed, parse, some};
use crate::args::IsolationFlags;
use serde_json::Value;
use shoal_model::docker;
use std::fs;

/// Applies the flags to a container's configuration.
pub(super) fn isolation(host: &mut docker::HostConfig, flags: &IsolationFlags) -> Parsed<()> {
    let is_unconfined = |option: &str| option == "systempaths=unconfined";
    if flags.security_opt.iter().any(|option| is_unconfined(option)) {
        // An empty list hides nothing; without one the daemon has its own.
        host.masked_paths = Some(Vec::new());
        host.readonly_paths = Some(Vec::new());
    }
    let options = flags.security_opt.iter().filter(|option| !is_unconfined(option));
    let options = options.map(|option| security_option(option)).collect::<Parsed<Vec<_>>>()?;
    host.security_opt = some(&options);
    host.cgroup_parent.clone_from(&flags.cgroup_parent);
    host.cgroupns_mode = flags.cgroupns.as_deref().map(parse("--cgroupns")).transpose()?;
    host.group_add = some(&flags.group_add);
    host.ipc_mode.clone_from(&flags.ipc);
    host.privileged = Some(flags.privileged);
    let pid = flags.pid.as_deref().filter(|mode| !mode.starts_with("container:"));
    for (mode, refusal) in [
        (pid, "--pid: invalid PID mode"),
        (flags.uts.as_deref(), "--uts: invalid UTS mode"),
        (flags.userns.as_deref(), "--userns: invalid USER mode"),
    ] {
        if !matches!(mode, None | Some("" | "host")) {
            return Err(refusal.to_owned());
        }
    }
    host.pid_mode.clone_from(&flags.pid);
    host.uts_mode.clone_from(&flags.uts);
    host.userns_mode.clone_from(&flags.userns);
    Ok(())
}

/// Replaces the file of a seccomp profile by its content: the daemon may be on another host.
fn security_option(text: &str) -> Parsed<String> {
    let (key, value) = match text.split_once('=') {
        Some(pair) => pair,
        None if text == "no-new-privileges" => return Ok(text.to_owned()),
        None => text.split_once(':').unwrap_or((text, "")),
    };
    if value.is_empty() {
        return Err(format!("Invalid --security-opt: {text:?}"));
    }
    if key != "seccomp" || ["builtin", "unconfined"].contains(&value) {
        return Ok(text.to_owned());
    }
    let failed = |e: String| format!("opening seccomp profile ({value}) failed: {e}");
    let profile = fs::read(value).map_err(|e| failed(e.to_string()))?;
    let profile: Value = serde_json::from_slice(&profile).map_err(|e| failed(e.to_string()))?;
    Ok(format!("seccomp={profile}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seccomp_profile_is_sent_and_not_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("profile.json");
        fs::write(&file, "{\n  \"defaultAction\": \"SCMP_ACT_ALLOW\"\n}\n").unwrap();
        let option = |text: &str| security_option(text);
        let sent = option(&format!("seccomp={}", file.display())).unwrap();
        assert_eq!(sent, r#"seccomp={"defaultAction":"SCMP_ACT_ALLOW"}"#);
        for plain in ["seccomp=unconfined", "no-new-privileges", "apparmor:x", "label=disable"] {
            assert_eq!(option(plain).as_deref(), Ok(plain));
        }
        assert!(option("seccomp").is_err() && option("seccomp=/nonexistent").is_err());
    }

    #[test]
    fn unconfined_system_paths_are_not_an_option_of_the_daemon() {
        let options = ["systempaths=unconfined", "label=disable"].map(str::to_owned).to_vec();
        let flags = IsolationFlags { security_opt: options, ..IsolationFlags::default() };
        let mut host = docker::HostConfig::default();
        isolation(&mut host, &flags).unwrap();
        assert_eq!(host.security_opt.unwrap(), ["label=disable"]);
        assert_eq!((host.masked_paths, host.readonly_paths), (Some(vec![]), Some(vec![])));
        for flags in [
            IsolationFlags { pid: Some("x".to_owned()), ..IsolationFlags::default() },
            IsolationFlags { cgroupns: Some("x".to_owned()), ..IsolationFlags::default() },
        ] {
            assert!(isolation(&mut docker::HostConfig::default(), &flags).is_err());
        }
    }
}
