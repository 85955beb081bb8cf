//! The AppArmor profile of containers. As in Docker, the daemon loads it whenever it is missing,
//! and uses a loaded profile of that name as it is.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use parking_lot::Mutex;
use serde_json::Value;

use crate::disk::read_json;
use crate::error::RuntimeError;
use crate::spec::ContainerSpec;

const NAME: &str = "docker-default";
/// The file that the package installs.
const PROFILE: &str = include_str!("../../../xtask/packaging/apparmor.profile");
/// List of loaded profiles, below the host's root. Does not exist without AppArmor.
const LOADED: &str = "sys/kernel/security/apparmor/profiles";
/// AppArmor 2 lacks this file, and refuses a profile that names it.
const ABI: &str = "etc/apparmor.d/abi/3.0";
const PARSER: &str = "apparmor_parser";

/// Loads the profile of containers, unless the host has it. Returns false on a host without
/// AppArmor. It blocks.
///
/// # Errors
/// If `apparmor_parser` is missing or fails.
pub fn load_app_armor() -> io::Result<bool> {
    static LOADING: Mutex<()> = Mutex::new(());
    let _alone = LOADING.lock();
    let usual = Path::new("/sbin").join(PARSER);
    load(Path::new("/"), Command::new(if usual.exists() { usual } else { PARSER.into() }))
}

/// The profile with which a container is started.
pub(crate) fn for_start(spec: &ContainerSpec) -> Option<&'static str> {
    if spec.no_app_armor || spec.privileged {
        return None;
    }
    app_armor_profile(&spec.id)
}

/// The name of the profile of containers, if this host can confine them. `container` is for the log.
/// It blocks.
pub fn app_armor_profile(container: &str) -> Option<&'static str> {
    let loaded = load_app_armor().inspect_err(|error| {
        tracing::warn!(container, %error, "a container gets no AppArmor profile");
    });
    loaded.ok()?.then_some(NAME)
}

/// The profile of the running container with this bundle. A confined exec could not signal the
/// processes of a container that was started without one.
pub(crate) fn for_exec(bundle: &Path) -> Result<Option<&'static str>, RuntimeError> {
    if !Path::new("/").join(LOADED).exists() {
        return Ok(None);
    }
    let config: Value = read_json(&bundle.join("config.json"))?.unwrap_or_default();
    let is_confined = config["process"]["apparmorProfile"] == NAME;
    Ok((is_confined && load_app_armor().unwrap_or(false)).then_some(NAME))
}

fn load(root: &Path, mut parser: Command) -> io::Result<bool> {
    let Ok(loaded) = fs::read_to_string(root.join(LOADED)) else { return Ok(false) };
    if loaded.lines().any(|line| line.split_once(" (").is_some_and(|(name, _)| name == NAME)) {
        return Ok(true);
    }
    let has_abi = root.join(ABI).exists();
    let lines = PROFILE.split_inclusive('\n').filter(|line| has_abi || !line.starts_with("abi "));
    // The profile is smaller than the smallest pipe.
    let (input, mut writer) = io::pipe()?;
    writer.write_all(String::from_iter(lines).as_bytes())?;
    drop(writer);
    let ran = parser.args(["--replace", "--skip-cache"]).stdin(Stdio::from(input)).output();
    let reason = match ran {
        Ok(ran) if ran.status.success() => return Ok(true),
        Ok(ran) => String::from_utf8_lossy(&ran.stderr).trim().replace('\n', " "),
        Err(error) => format!("{error}; install the package apparmor"),
    };
    Err(io::Error::other(format!("{PARSER} cannot load {NAME}: {reason}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_profile_is_loaded_only_where_app_armor_is_on_and_lacks_it() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            fs::write(root.path().join(file), text).unwrap();
        };
        let with = |script: &str| {
            let mut parser = Command::new("sh");
            parser.args(["-c", script]).current_dir(root.path());
            load(root.path(), parser)
        };
        assert!(!with("false").unwrap());
        write(LOADED, "docker-default-2 (enforce)\n");
        assert!(with("echo denied >&2; false").unwrap_err().to_string().ends_with(": denied"));
        assert!(with("! grep '^abi '").unwrap());
        write(ABI, "");
        assert!(with("cat >given").unwrap());
        assert_eq!(fs::read_to_string(root.path().join("given")).unwrap(), PROFILE);
        write(LOADED, "docker-default (complain)\n");
        assert!(with("false").unwrap());
    }
}
