//! Runs the host's Buildah on the store of builds.

use crate::{
    error::{At, BuildError},
    places::Places,
    sandbox::Sandbox,
};
use shoal_common::programs::Running;
use shoal_containers::cgroup_v2_root;
use std::{
    env,
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::process::Command;

/// The daemon's variables that Buildah gets, also in lower case: for its helpers, and for `ADD URL`.
/// Others may have credentials, or would change what it does.
const VARIABLES: [&str; 6] =
    ["PATH", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR"];

/// Buildah for one build, or for one tidying.
pub(crate) struct Buildah<'a> {
    places: &'a Places,
    program: PathBuf,
    /// Directory of the cgroup that it runs in.
    cgroup: PathBuf,
    /// Its working directory.
    directory: &'a Path,
}

impl<'a> Buildah<'a> {
    /// `id` names its cgroup below that of all builds.
    pub(crate) fn new(
        places: &'a Places,
        id: &str,
        directory: &'a Path,
    ) -> Result<Self, BuildError> {
        let root = cgroup_v2_root().at("find", Path::new("the cgroups"))?;
        let cgroup = root.join(places.cgroup.trim_start_matches('/')).join(id).join("buildah");
        Ok(Buildah { places, program: program()?, cgroup, directory })
    }

    /// A command that runs in the cgroup, and in the sandbox's network.
    pub(crate) fn command(&self, verb: &str, sandbox: Sandbox) -> Result<Command, BuildError> {
        let (mut command, run) = (Command::new(&self.program), &self.places.run);
        let is_passed = |name: &str| VARIABLES.iter().any(|it| it.eq_ignore_ascii_case(name));
        command
            .env_clear()
            .envs(env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_passed)));
        command.env("CONTAINERS_CONF", run.join("containers.conf"));
        command.env("CONTAINERS_STORAGE_CONF", run.join("storage.conf"));
        command.env("CONTAINERS_REGISTRIES_CONF", "/dev/null");
        command.env("HOME", run).env("TMPDIR", self.places.tmp());
        command.current_dir(self.directory).stdin(Stdio::null()).kill_on_drop(true).arg(verb);
        if !verb.starts_with("rm") {
            command.arg("--signature-policy").arg(self.places.policy());
        }
        Sandbox { cgroup: self.cgroup.clone(), ..sandbox }.apply(&mut command)?;
        Ok(command)
    }

    /// Runs a command on the store to its end.
    pub(crate) async fn run(&self, verb: &str, arguments: &[&str]) -> Result<(), BuildError> {
        let mut command = self.command(verb, Sandbox::default())?;
        let running = Running::start(command.args(arguments).stdout(Stdio::null()));
        let ended = running.at("start", &self.program)?.wait().await;
        match ended.at("wait for", &self.program)? {
            (status, _) if status.success() => Ok(()),
            (status, errors) => {
                Err(failure(format!("buildah {verb} has failed ({status}): {errors}")))
            }
        }
    }
}

/// The error for a message of Buildah.
pub(crate) fn failure(message: String) -> BuildError {
    match message.contains("no space left on device") {
        true => BuildError::DiskFull,
        false => BuildError::Failed(message),
    }
}

pub(crate) fn program() -> Result<PathBuf, BuildError> {
    find("buildah").ok_or(BuildError::Missing { what: "Buildah", package: "buildah" })
}

/// The program with which Buildah runs steps. crun refuses hosts with both versions of cgroups.
pub(crate) fn runtime() -> Result<PathBuf, BuildError> {
    let is_unified = cgroup_v2_root().is_ok_and(|root| root == Path::new("/sys/fs/cgroup"));
    let found = find("runc").or_else(|| find("crun").filter(|_| is_unified));
    found.ok_or(BuildError::Missing { what: "runc, which Buildah needs for RUN,", package: "runc" })
}

fn find(name: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?).map(|bin| bin.join(name)).find(|path| path.is_file())
}
