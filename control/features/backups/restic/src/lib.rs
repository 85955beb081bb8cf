//! Runs the host's restic. The backups feature and the restore command call it. It must not put the
//! repository's password or credentials in an error.
//!
//! Each snapshot has one file, `SERIES.tar` or `@state.backup`, the tag `shoal`, and the cluster's
//! id as its host, so that every leader continues the same series.
//!
//! Dropping a future ends its restic.
#![forbid(unsafe_code)]

mod error;
mod locks;
mod names;

pub use error::ResticError;
pub use locks::Access;

use names::file;
use serde_json::Value;
use shoal_common::{
    boxed,
    programs::{Running, variables},
};
use shoal_model::backups::{Repository, Snapshot, Stored};
use std::{
    env,
    ffi::{OsStr, OsString},
    io::ErrorKind,
    os::unix::ffi::OsStrExt,
    path::PathBuf,
    process::Stdio,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    process::Command,
    time::{Instant, timeout, timeout_at},
};
use zeroize::Zeroizing;

/// The first version with `--stdin-from-command`, without which half an archive becomes a snapshot.
const MIN_VERSION: (u32, u32) = (0, 17);
/// Time for the repository's first response. restic itself would try for a quarter of an hour.
const REACH: Duration = Duration::from_secs(30);
/// Time for a short command.
const LIST: Duration = Duration::from_secs(300);
/// Time without progress after which work fails. A node copies a volume before its first byte.
const STALL: Duration = Duration::from_secs(3 * 3_600);
/// Nice value of restic: a third of the weight of a container's process. With much less, a busy host leaves
/// it too little CPU time to derive its key within [`REACH`].
const NICE: i32 = 5;
/// Most bytes of a response that is read whole.
const MAX_OUTPUT: u64 = 256 << 20;
/// Snapshots that one command removes, so that its arguments stay within the kernel's limit.
const FORGET_BATCH: usize = 1_000;
/// Variables that would choose another repository or password than the cluster's.
const OVERRIDES: [&str; 3] =
    ["RESTIC_REPOSITORY_FILE", "RESTIC_PASSWORD_FILE", "RESTIC_PASSWORD_COMMAND"];

/// Gets the bytes so far.
pub type Progress<'a> = &'a (dyn Fn(u64) + Sync);

/// A repository.
pub struct Restic {
    /// Where it is, and what opens it.
    pub repository: Repository,
    /// restic's cache of its index. Restores never use it, so that they prove the repository itself.
    pub cache: Option<PathBuf>,
}

/// Checks that this host has a restic that will do.
///
/// # Errors
/// If it has none, or an old one.
#[boxed]
pub async fn check_program() -> Result<(), ResticError> {
    let output = Command::new("restic").arg("version").kill_on_drop(true).output();
    let output = match timeout(REACH, output).await? {
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(ResticError::Missing),
        output => output?.stdout,
    };
    check_version(&String::from_utf8_lossy(&output))
}

fn check_version(output: &str) -> Result<(), ResticError> {
    let version = output.split_whitespace().nth(1).unwrap_or("unknown");
    let mut numbers = version.split('.').map_while(|number| number.parse().ok());
    let is_new = numbers.next().zip(numbers.next()) >= Some(MIN_VERSION);
    if is_new { Ok(()) } else { Err(ResticError::Old(format!("{version:.20}"))) }
}

/// The caller's thread may have the priority of the managers' heartbeats, which a program would inherit.
fn in_background(program: &str) -> Command {
    let own = rustix::process::getpriority_process(None).unwrap_or_default();
    let mut command = Command::new("nice");
    command.args(["-n", &(NICE - own).max(0).to_string(), program]);
    command
}

impl Restic {
    /// Checks the program, and that the repository answers and opens. With `create` a missing one is made.
    #[boxed]
    pub async fn reach(&self, create: bool) -> Result<(), ResticError> {
        check_program().await?;
        // `init` leaves an existing repository alone. It comes first since it also makes the bucket, for
        // which every other command would wait.
        let missing = if create {
            match self.run(&["init"], REACH).await {
                Ok(_) => return Ok(()),
                Err(error @ (ResticError::Timeout(_) | ResticError::Retrying(_))) => {
                    return Err(error);
                }
                Err(error) => error,
            }
        } else {
            ResticError::NoRepository
        };
        match self.run(&["cat", "config", "--no-lock"], REACH).await {
            Err(ResticError::NoRepository) => Err(missing),
            other => other.map(drop),
        }
    }

    /// Stores the output of a command, unless that fails. Returns the snapshot with its id and size.
    #[boxed]
    pub async fn back_up(
        &self,
        new: &Stored,
        source: &[OsString],
        progress: Progress<'_>,
    ) -> Result<Snapshot, ResticError> {
        let mut command = self.locking_command(&new.snapshot.cluster, &["backup", "--json"])?;
        command.env("TZ", "UTC").args(names::flags(new));
        command.args(["--stdin-from-command", "--"]).args(source);
        let mut running = Running::start(command.env("RESTIC_PROGRESS_FPS", "2"))?;
        let mut lines = BufReader::new(running.stdout.take().ok_or(ResticError::Missing)?).lines();
        let (mut id, mut bytes, mut moved) = (None, 0, Instant::now());
        while let Some(line) = timeout_at(moved + STALL, lines.next_line()).await?? {
            let message: Value = serde_json::from_str(&line).unwrap_or_default();
            if let Some(done) = message["bytes_done"].as_u64().filter(|done| *done > bytes) {
                (bytes, moved) = (done, Instant::now());
                progress(bytes);
            }
            bytes = message["total_bytes_processed"].as_u64().unwrap_or(bytes);
            id = message["snapshot_id"].as_str().map(str::to_owned).or(id);
        }
        self.finish(running).await?;
        let id =
            id.ok_or_else(|| ResticError::Failed("restic did not create a snapshot".to_owned()))?;
        Ok(Snapshot { id, size: bytes, ..new.snapshot.clone() })
    }

    /// Shoal's snapshots, of all clusters.
    #[boxed]
    pub async fn snapshots(&self) -> Result<Vec<Stored>, ResticError> {
        self.list(STALL).await
    }

    /// The same without a time limit. A new host has no cache, and fetches each snapshot separately.
    #[boxed]
    pub async fn snapshots_to_restore(&self) -> Result<Vec<Stored>, ResticError> {
        self.list(Duration::MAX).await
    }

    async fn list(&self, limit: Duration) -> Result<Vec<Stored>, ResticError> {
        let json = self.run(&["snapshots", "--json", "--no-lock", "--tag=shoal"], limit).await?;
        let all: Value = serde_json::from_slice(&json).map_err(std::io::Error::from)?;
        Ok(all.as_array().into_iter().flatten().filter_map(names::parse).collect())
    }

    /// Writes the file of a snapshot. It takes no lock, so no backup and no dead host holds it up.
    #[boxed]
    pub async fn dump(
        &self,
        snapshot: &Snapshot,
        to: &mut (dyn AsyncWrite + Send + Unpin),
        progress: Progress<'_>,
    ) -> Result<(), ResticError> {
        let words = [
            "dump",
            "--no-lock",
            "--no-cache",
            "--",
            &snapshot.id,
            &file(snapshot.stored_series()),
        ];
        let mut running = Running::start(&mut self.command(&words)?)?;
        let mut output = running.stdout.take().ok_or(ResticError::Missing)?;
        let (mut buffer, mut bytes) = (Zeroizing::new(vec![0; 64 << 10]), 0);
        while let length @ 1.. = timeout(STALL, output.read(&mut buffer)).await?? {
            timeout(STALL, to.write_all(&buffer[..length])).await??;
            bytes += length as u64;
            progress(bytes);
        }
        self.finish(running).await.map_err(|error| match error {
            ResticError::Failed(words) => ResticError::Unreadable(words),
            other => other,
        })
    }

    /// Reads the file of a snapshot into memory.
    #[boxed]
    pub async fn read(&self, snapshot: &Snapshot) -> Result<Zeroizing<Vec<u8>>, ResticError> {
        // A buffer that grows would leave copies of the cluster's secrets behind.
        let mut content =
            Zeroizing::new(Vec::with_capacity(snapshot.size.min(MAX_OUTPUT) as usize));
        self.dump(snapshot, &mut *content, &|_| {}).await.map(|()| content)
    }

    /// Removes the snapshots with these ids.
    #[boxed]
    pub async fn forget(&self, cluster: &str, ids: &[String]) -> Result<(), ResticError> {
        for batch in ids.chunks(FORGET_BATCH) {
            let mut command = self.locking_command(cluster, &["forget", "--quiet", "--"])?;
            self.output(Running::start(command.args(batch))?, LIST).await?;
        }
        Ok(())
    }

    /// Removes the data that no snapshot needs.
    #[boxed]
    pub async fn prune(&self, cluster: &str) -> Result<(), ResticError> {
        let mut command = self.locking_command(cluster, &["prune", "--quiet"])?;
        self.output(Running::start(&mut command)?, STALL).await.map(drop)
    }

    async fn run(&self, words: &[&str], limit: Duration) -> Result<Vec<u8>, ResticError> {
        self.output(Running::start(&mut self.command(words)?)?, limit).await
    }

    async fn output(&self, mut running: Running, limit: Duration) -> Result<Vec<u8>, ResticError> {
        let mut pipe = running.stdout.take().ok_or(ResticError::Missing)?.take(MAX_OUTPUT);
        let mut output = Vec::new();
        match timeout(limit, pipe.read_to_end(&mut output)).await {
            Ok(read) => read?,
            Err(elapsed) => {
                let (_, errors) = timeout(LIST, running.interrupt()).await??;
                return Err(ResticError::of_timeout(elapsed, &errors, &self.secrets()?));
            }
        };
        drop(pipe);
        self.finish(running).await.map(|()| output)
    }

    async fn finish(&self, mut running: Running) -> Result<(), ResticError> {
        // Closing the input would interrupt a locking command.
        let _input = running.stdin.take();
        let (status, errors) = timeout(LIST, running.wait()).await??;
        if status.success() {
            return Ok(());
        }
        Err(ResticError::of(status, &errors, &self.secrets()?))
    }

    fn secrets(&self) -> Result<Vec<&str>, ResticError> {
        let location = str::from_utf8(self.repository.location.bytes()).unwrap_or_default();
        let in_url = location.rsplit_once('@').and_then(|(login, _)| login.rsplit(':').next());
        let values = self.variables()?.into_iter().map(|(_, value)| value);
        Ok(values.chain(in_url).chain([self.password()?]).collect())
    }

    fn variables(&self) -> Result<Vec<(&str, &str)>, ResticError> {
        let text = str::from_utf8(self.repository.environment.bytes());
        let text =
            text.map_err(|_| ResticError::Settings("the env file is not UTF-8".to_owned()))?;
        variables(text).map_err(|line| {
            ResticError::Settings(format!("line {line} of the env file is not NAME=VALUE"))
        })
    }

    /// As restic reads a password file, so that the same file opens the repository by hand.
    fn password(&self) -> Result<&str, ResticError> {
        let text = str::from_utf8(self.repository.password.bytes()).unwrap_or_default();
        let text = Some(text.trim_start_matches('\u{feff}').trim())
            .filter(|it| !it.is_empty() && !it.contains('\0'));
        text.ok_or_else(|| {
            ResticError::Settings("the password file is empty, or not UTF-8 text".to_owned())
        })
    }

    fn command(&self, words: &[&str]) -> Result<Command, ResticError> {
        let mut command = in_background("restic");
        command.stdin(Stdio::null());
        self.completed(command, words)
    }

    /// A command that locks the repository in the cluster's name.
    fn locking_command(&self, cluster: &str, words: &[&str]) -> Result<Command, ResticError> {
        let mut command = in_background("sh");
        command.args(["-c", locks::LAUNCHER, &locks::host_name(cluster), "restic"]);
        command.stdin(Stdio::piped());
        self.completed(command, words)
    }

    fn completed(&self, mut command: Command, words: &[&str]) -> Result<Command, ResticError> {
        command.stdout(Stdio::piped());
        // systemd gives a service no home, in which ssh and rclone look for their settings.
        command.envs(env::home_dir().map(|home| ("HOME", home))).envs(self.variables()?);
        for name in OVERRIDES {
            command.env_remove(name);
        }
        command.env("RESTIC_REPOSITORY", OsStr::from_bytes(self.repository.location.bytes()));
        match &self.cache {
            Some(directory) => command.env("RESTIC_CACHE_DIR", directory),
            None => command.arg("--no-cache"),
        };
        command.env("RESTIC_PASSWORD", self.password()?).args(words);
        Ok(command)
    }
}

#[cfg(test)]
mod tests;
