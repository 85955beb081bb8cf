//! Withholds a grant if its harmless name stands for a system path, socket or device on this host.
use shoal_model::docker::Mount;
use shoal_roles::{application_path, may_lead_to};
use shoal_volumes::within;
use std::{io::ErrorKind, path::Path, time::Duration};

/// The server of a network file system may not respond.
const LOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// Blocks. `roots` are the daemon's directories.
pub(crate) fn is_harmless(grant: &Mount, roots: &[&Path]) -> bool {
    let Some(path) = application_path(grant) else { return true };
    let found = within(Path::new(path), LOOK_TIMEOUT, |path| {
        path.canonicalize().map(|real| (real.is_dir() || real.is_file()).then_some(real))
    });
    let is_harmless = match &found {
        Some(Ok(Some(real))) => may_lead_to(&real.to_string_lossy(), roots),
        Some(Err(error)) => error.kind() == ErrorKind::NotFound,
        Some(Ok(None)) | None => false,
    };
    tracing::debug!(path, ?found, is_harmless, "deciding whether deployers get a host path");
    is_harmless
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::docker::MountType;
    use std::{
        fs,
        os::unix::{fs::symlink, net::UnixListener},
    };

    #[test]
    fn a_socket_or_a_link_to_the_daemons_files_is_withheld() {
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["data", "daemon"] {
            fs::create_dir(path(name)).unwrap();
            symlink(name, path(&format!("to-{name}"))).unwrap();
        }
        UnixListener::bind(path("api")).unwrap();
        let passes = |name: &str| {
            let source = Some(path(name).display().to_string());
            let grant = Mount { typ: Some(MountType::BIND), source, ..Mount::default() };
            is_harmless(&grant, &[&path("daemon")])
        };
        assert_eq!(["data", "to-data", "missing"].map(passes), [true; 3]);
        assert_eq!(["to-daemon", "api"].map(passes), [false; 2]);
    }
}
