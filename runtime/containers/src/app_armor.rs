//! The AppArmor profile of containers. As in Docker, the daemon loads it whenever it is missing,
//! and uses a loaded profile of that name as it is.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use parking_lot::Mutex;
use serde_json::Value;

use crate::disk::read_json;
use crate::error::{IoContext, RuntimeError};
use crate::spec::ContainerSpec;

const NAME: &str = "shoal-default";
/// Docker's profile, which is the fallback. It is never loaded here.
const DOCKER: &str = "docker-default";
/// The file that the package installs.
const PROFILE: &str = include_str!("../../../xtask/packaging/apparmor.profile");
/// List of loaded profiles, below the host's root. Does not exist without AppArmor.
const LOADED: &str = "sys/kernel/security/apparmor/profiles";
/// AppArmor 2 lacks this file, and refuses a profile that names it.
const ABI: &str = "etc/apparmor.d/abi/3.0";
/// The parser's caches, one directory for each set of kernel features.
const CACHES: &str = "var/cache/apparmor";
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
    match load_app_armor() {
        Ok(is_enabled) => is_enabled.then_some(NAME),
        Err(error) => {
            let fallback = app_armor_fallback();
            let profile = fallback.unwrap_or("unconfined");
            tracing::warn!(container, profile, %error, "a container lacks Shoal's AppArmor profile");
            fallback
        }
    }
}

/// The profile that containers get if [`load_app_armor`] fails. It blocks.
pub fn app_armor_fallback() -> Option<&'static str> {
    fallback(Path::new("/"))
}

fn fallback(root: &Path) -> Option<&'static str> {
    let loaded = fs::read_to_string(root.join(LOADED)).ok()?;
    is_listed(&loaded, DOCKER).then_some(DOCKER)
}

/// The profile of the running container with this bundle. A confined exec could not signal the
/// processes of a container that was started with another profile, or without one.
pub(crate) fn for_exec(bundle: &Path) -> Result<Option<&'static str>, RuntimeError> {
    if !Path::new("/").join(LOADED).exists() {
        return Ok(None);
    }
    let config: Value = read_json(&bundle.join("config.json"))?.unwrap_or_default();
    let profile = exec_profile(Path::new("/"), config["process"]["apparmorProfile"].as_str());
    if profile == Some(NAME) {
        load_app_armor().at("confine an exec in", bundle)?;
    }
    Ok(profile)
}

/// An exec in a confined container is confined, even if the container's profile has been unloaded.
fn exec_profile(root: &Path, started_with: Option<&str>) -> Option<&'static str> {
    match started_with? {
        DOCKER => fallback(root).or(Some(NAME)),
        _ => Some(NAME),
    }
}

fn is_listed(loaded: &str, profile: &str) -> bool {
    loaded.lines().any(|line| line.split_once(" (").is_some_and(|(name, _)| name == profile))
}

/// A file from a tarball can be older than the cached form of the file that it replaced. The next
/// boot would then load the previous release's profile, possibly under Docker's name.
fn discard_cached(root: &Path) {
    for cache in fs::read_dir(root.join(CACHES)).into_iter().flatten().flatten() {
        // Fails if nothing is cached.
        let _ = fs::remove_file(cache.path().join("shoal"));
    }
}

fn load(root: &Path, mut parser: Command) -> io::Result<bool> {
    let Ok(loaded) = fs::read_to_string(root.join(LOADED)) else { return Ok(false) };
    if is_listed(&loaded, NAME) {
        return Ok(true);
    }
    discard_cached(root);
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
        write(LOADED, "shoal-default-2 (enforce)\ndocker-default (enforce)\n");
        assert!(with("echo denied >&2; false").unwrap_err().to_string().ends_with(": denied"));
        assert!(with("! grep '^abi '").unwrap());
        write(ABI, "");
        assert!(with("cat >given").unwrap());
        assert_eq!(fs::read_to_string(root.path().join("given")).unwrap(), PROFILE);
        write(LOADED, "shoal-default (complain)\n");
        assert!(with("false").unwrap());
    }

    fn host_with(loaded: &str) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join(LOADED).parent().unwrap()).unwrap();
        fs::write(root.path().join(LOADED), loaded).unwrap();
        root
    }

    #[test]
    fn the_profile_does_not_replace_dockers() {
        assert!(PROFILE.contains(&format!("\nprofile {NAME} ")));
        assert!(!PROFILE.contains(DOCKER));
    }

    #[test]
    fn an_exec_gets_the_profile_that_its_container_started_with() {
        let upgraded = host_with("docker-default (enforce)\nshoal-default (enforce)\n");
        for profile in [None, Some(DOCKER), Some(NAME)] {
            assert_eq!(exec_profile(upgraded.path(), profile), profile);
        }
        assert_eq!(exec_profile(host_with("").path(), Some(DOCKER)), Some(NAME));
    }

    #[test]
    fn dockers_profile_is_the_fallback_only_if_it_is_loaded() {
        assert_eq!(fallback(host_with("docker-default (enforce)\n").path()), Some(DOCKER));
        assert_eq!(fallback(host_with("docker-default-2 (enforce)\n").path()), None);
    }

    #[test]
    fn an_upgrade_discards_only_shoals_cached_profile() {
        let root = host_with("docker-default (enforce)\n");
        let cache = root.path().join(CACHES).join("c08a2770.0");
        fs::create_dir_all(&cache).unwrap();
        fs::write(cache.join("shoal"), "").unwrap();
        fs::write(cache.join("docker"), "").unwrap();
        assert!(load(root.path(), Command::new("true")).unwrap());
        assert!(!cache.join("shoal").exists());
        assert!(cache.join("docker").exists());
    }

    #[test]
    fn the_profile_denies_the_socket_families_that_seccomp_cannot() {
        for rule in ["deny network alg,", "deny network vsock,"] {
            assert!(PROFILE.lines().any(|line| line.trim() == rule), "{rule}");
        }
    }
}
