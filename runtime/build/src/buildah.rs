//! Runs the host's Buildah on the store of builds.

use crate::{
    error::{BuildError, IoContext},
    places::Places,
    sandbox::Sandbox,
};
use shoal_common::programs::Running;
use shoal_containers::cgroup_v2_root;
use shoal_images::in_own_thread;
use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

/// The daemon's variables that Buildah gets, also in lower case: for its helpers, and for `ADD URL`.
/// Others may have credentials, or would change what it does.
const VARIABLES: [&str; 6] =
    ["PATH", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR"];

/// Mounts an image, prints where, and keeps the mount namespace until its input ends.
const MOUNT: &str = r#"container=$("$0" from --quiet --pull-never --signature-policy "$1" "$2") &&
    "$0" mount "$container" && { read -r _; "$0" rm "$container" >/dev/null; }"#;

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
        let mut command = self.with_settings(&self.program, sandbox)?;
        command.arg(verb);
        if !verb.starts_with("rm") {
            command.arg("--signature-policy").arg(self.places.policy());
        }
        Ok(command)
    }

    /// Calls `reader` in a thread of its own with the root directory of an image.
    pub(crate) async fn read_image<T: Send + 'static>(
        &self,
        id: &str,
        reader: impl FnOnce(&Path) -> Result<T, BuildError> + Send + 'static,
    ) -> Result<T, BuildError> {
        let mut command = self.with_settings(Path::new("/bin/sh"), Sandbox::default())?;
        command.args(["-c", MOUNT]).arg(&self.program).arg(self.places.policy()).arg(id);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().at("start", &self.program)?;
        let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        let path = lines.next_line().await.at("read from", &self.program)?;
        let mut result = None;
        if let Some((pid, path)) = child.id().zip(path) {
            let root = PathBuf::from(format!("/proc/{pid}/root{path}"));
            result = Some(in_own_thread(move || reader(&root)).await?);
        }
        let errors = child.wait_with_output().await.at("wait for", &self.program)?.stderr;
        let errors = String::from_utf8_lossy(&errors);
        result.ok_or_else(|| failure(format!("buildah cannot mount an image: {errors}")))
    }

    fn with_settings(&self, program: &Path, sandbox: Sandbox) -> Result<Command, BuildError> {
        let mut command = Command::new(program);
        let run = &self.places.run;
        command.env_clear().envs(passed_variables());
        command.env("CONTAINERS_CONF", run.join("containers.conf"));
        command.env("CONTAINERS_STORAGE_CONF", run.join("storage.conf"));
        command.env("CONTAINERS_REGISTRIES_CONF", "/dev/null");
        command.env("HOME", run).env("TMPDIR", self.places.tmp());
        command.current_dir(self.directory).stdin(Stdio::null()).kill_on_drop(true);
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

pub(crate) fn passed_variables() -> impl Iterator<Item = (OsString, OsString)> {
    let is_passed = |name: &str| VARIABLES.iter().any(|it| it.eq_ignore_ascii_case(name));
    env::vars_os().filter(move |(name, _)| name.to_str().is_some_and(is_passed))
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

pub(crate) fn find(name: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?).map(|bin| bin.join(name)).find(|path| path.is_file())
}
