//! One backup, test or restore. The archives come from this program's own commands, and go to them,
//! so that restic and its password stay on the managers.
use crate::{Manager, Restore, clock, edit, error::chain};
use parking_lot::Mutex;
use shoal_common::{programs::Running, spawn_blocking};
use shoal_cores::{
    backups::{self, Series, Work, choose_snapshot},
    utc,
};
use shoal_model::backups::{
    JobStatus, Repository, RestoreRequest, STATE, Settings, Snapshot, volume_and_service,
};
use shoal_restic::{Restic, ResticError};
use std::{ffi::OsString, fmt, fs, process::Stdio, sync::Arc};
use tokio::{io::AsyncReadExt, process::Command};

/// The progress of a job.
pub(super) type Shown = Arc<Mutex<JobStatus>>;

pub(super) struct Failure {
    cause: String,
    /// Only a failure of restic has one.
    remedy: Option<&'static str>,
}

impl From<ResticError> for Failure {
    fn from(error: ResticError) -> Failure {
        Failure { cause: error.to_string(), remedy: Some(error.remedy()) }
    }
}

impl From<String> for Failure {
    fn from(cause: String) -> Failure {
        Failure { cause, remedy: None }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)?;
        self.remedy.map_or(Ok(()), |remedy| write!(f, "; {remedy}"))
    }
}

pub(super) fn restic(manager: &Manager, repository: Repository) -> Restic {
    Restic { repository, cache: Some(manager.0.dir.with_file_name("restic-cache")) }
}

pub(super) struct Runner {
    pub(super) manager: Manager,
    pub(super) settings: Settings,
    restic: Restic,
    shown: Shown,
}

impl Runner {
    pub(super) fn new(manager: &Manager, shown: Shown) -> Result<Runner, &'static str> {
        let settings = manager.store().read(backups::settings);
        let settings =
            settings.ok_or("backups are not enabled: see `shoal backup enable --help`")?;
        let restic = restic(manager, settings.repository.clone());
        Ok(Runner { manager: manager.clone(), settings, restic, shown })
    }

    /// Does the work, and stores what has come of it.
    pub(super) async fn recorded(&self, work: Work, series: &Series) -> Result<String, Failure> {
        let (began, name) = (clock::now(), series.name.as_str());
        let result = self.carry_out(work, series).await;
        let outcome = result.as_ref().map(|_| began).map_err(|Failure { cause, remedy }| {
            tracing::warn!(?work, series = name, cause, "work on the backups has failed");
            (cause.clone(), remedy.unwrap_or("remove the cause").to_owned())
        });
        let record =
            |state: &_| Ok(backups::record(state, (work, name), outcome.clone(), clock::now()));
        edit::step(self.manager.store(), record).await.map_err(|error| error.message)?;
        result
    }

    async fn carry_out(&self, work: Work, series: &Series) -> Result<String, Failure> {
        let key = (self.manager.0.cluster_id.as_str(), series.name.as_str());
        self.restic.reach(false).await?;
        match work {
            Work::Backup => {
                let source = match (&series.node, volume_and_service(key.1).0) {
                    _ if key.1 == STATE => self.own_command(&["swarm", "backup", "-"])?,
                    (Some(node), volume) => {
                        self.own_command(&["volume", "backup", "--node", node, "--", volume])?
                    }
                    (None, volume) => {
                        return Err(format!("no ready node has volume {volume}").into());
                    }
                };
                let id = self
                    .restic
                    .back_up(key, &source, &|done| self.shown.lock().done = done)
                    .await?;
                Ok(format!("{} is saved as snapshot {id:.8}.", key.1))
            }
            Work::Test => {
                let snapshot = choose_snapshot(self.restic.snapshots().await?, key.1, None, key.0)?;
                self.test(series, &snapshot).await?;
                Ok(format!("Snapshot {:.8} of {} can be restored.", snapshot.id, key.1))
            }
            Work::Forget => {
                Ok(self.restic.forget(key, &series.keep).await.map(|()| String::new())?)
            }
            Work::Prune => Ok(self.restic.prune().await.map(|()| String::new())?),
        }
    }

    async fn test(&self, series: &Series, snapshot: &Snapshot) -> Result<(), Failure> {
        if series.name == STATE {
            let (content, key) =
                (self.restic.read(snapshot).await?, self.manager.unlock_key().flatten());
            let read =
                spawn_blocking(move || Restore::read(&content, key.as_deref()).map(drop)).await;
            return Ok(read.map_err(|error| error.to_string())?.map_err(|error| chain(&error))?);
        }
        let (volume, trial) =
            (volume_and_service(&series.name).0, format!("--trial={}", snapshot.size));
        let mut failure = Failure::from("no node is ready to unpack it".to_owned());
        for node in self.manager.store().read(|state| backups::trial_nodes(state, series)) {
            match self
                .feed(snapshot, &["volume", "restore", &trial, "--node", &node, "--", volume])
                .await
            {
                // The next node may have more room.
                Err(of_node @ Failure { remedy: None, .. }) => failure = of_node,
                other => return other.map(drop),
            }
        }
        Err(failure)
    }

    pub(super) async fn snapshots(&self) -> Result<Vec<Snapshot>, Failure> {
        self.restic.reach(false).await?;
        Ok(self.restic.snapshots().await?)
    }

    pub(super) async fn restore(&self, request: &RestoreRequest) -> Result<String, Failure> {
        let (store, id) = (self.manager.store(), request.snapshot.as_deref());
        let snapshot = choose_snapshot(
            self.snapshots().await?,
            &request.name,
            id,
            &self.manager.0.cluster_id,
        )?;
        let to = store.read(|state| backups::target(state, &snapshot.series, request))?;
        let output = self
            .feed(&snapshot, &["volume", "restore", "--node", &to.node, "--", &to.volume])
            .await?;
        // The node with the newer data may have come back meanwhile.
        let there = RestoreRequest { node: Some(to.node.clone()), ..request.clone() };
        let is_lost = store
            .read(|state| backups::target(state, &snapshot.series, &there))
            .is_ok_and(|it| it.replaces_lost);
        if is_lost {
            self.manager
                .choose_volume(&to.volume, Some(&to.node))
                .await
                .map_err(|error| error.message)?;
        }
        let (volume, host, time) = (&to.volume, &to.host, utc(snapshot.time));
        let mut lines = vec![format!(
            "{volume} on {host} has the content of {time} (snapshot {:.8}).",
            snapshot.id
        )];
        lines.extend(output.lines().skip(1).map(str::to_owned));
        let is_elsewhere = store.read(|state| {
            let claims = state.volume_claims(volume);
            !claims.is_empty() && claims.iter().all(|(_, at)| at.is_none_or(|at| at.id != to.node))
        });
        if is_elsewhere {
            lines.push(format!(
                "Tasks use this copy only after `shoal volume use {volume} {host}`."
            ));
        } else if request.rename.is_none() {
            let go_on = |state: &_| Ok(backups::hold(state, &snapshot.series, false));
            edit::step(store, go_on).await.map_err(|error| error.message)?;
        }
        Ok(lines.join("\n"))
    }

    /// Gives the snapshot's archive to one of this program's commands, and returns its output. The
    /// archive ends with a checksum, so one that breaks off changes nothing.
    async fn feed(&self, snapshot: &Snapshot, words: &[&str]) -> Result<String, Failure> {
        let (line, failed) = (self.own_command(words)?, |error: std::io::Error| error.to_string());
        let mut command = Command::new(&line[0]);
        command.args(&line[1..]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut running = Running::start(&mut command).map_err(failed)?;
        let (mut input, mut pipe) =
            running.stdin.take().zip(running.stdout.take()).expect("both are piped");
        self.shown.lock().total = snapshot.size;
        let dumped = match self
            .restic
            .dump(snapshot, &mut input, &|done| self.shown.lock().done = done)
            .await
        {
            // The command has ended early, and says why.
            broken @ Err(ResticError::Io(_)) => broken,
            other => Ok(other?),
        };
        drop(input);
        let mut output = String::new();
        pipe.read_to_string(&mut output).await.map_err(failed)?;
        let (status, errors) = running.wait().await.map_err(failed)?;
        if !status.success() {
            return Err(errors.lines().last().map_or(status.to_string(), str::to_owned).into());
        }
        Ok(dumped.map(|()| output)?)
    }

    /// An upgrade may have replaced the program's file, so this names the running one.
    fn own_command(&self, words: &[&str]) -> Result<Vec<OsString>, String> {
        let program =
            fs::canonicalize("/proc/self").map_err(|error| error.to_string())?.join("exe");
        let host = ["--host", &self.manager.0.api_host];
        Ok([program.into()]
            .into_iter()
            .chain(host.iter().chain(words).map(OsString::from))
            .collect())
    }
}
