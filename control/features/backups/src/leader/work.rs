//! One backup, test or restore. The archives come from this program's own commands, and go to them,
//! so that restic and its password stay on the managers.
use super::{Backups, upload::Upload};
use parking_lot::Mutex;
use shoal_common::{programs::Running, transfers::Amount};
use shoal_decisions::backups::{self, Series, Work, choose_snapshot};
use shoal_manager::{Manager, clock, edit};
use shoal_model::{
    ControlError, Timestamp,
    backups::{JobStatus, Part, Repository, SEQUENCE, STATE, Settings, Snapshot, Stored},
};
use shoal_restic::{Access, Restic, ResticError};
use std::{ffi::OsString, fmt, fs, io, process::Stdio, sync::Arc};
use tokio::{io::AsyncReadExt, process::Command};
use tracing::Instrument as _;

/// The progress of a job.
pub(super) type Shown = Arc<Mutex<JobStatus>>;

#[derive(Clone)]
pub(super) struct Failure {
    pub(super) cause: String,
    /// A failure of one of this program's commands has none.
    pub(super) remedy: Option<&'static str>,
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

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        error.to_string().into()
    }
}

impl From<ControlError> for Failure {
    fn from(error: ControlError) -> Failure {
        error.message.into()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)?;
        self.remedy.map_or(Ok(()), |remedy| write!(f, "; {remedy}"))
    }
}

pub(super) fn restic(manager: &Manager, repository: Repository) -> Restic {
    Restic { repository, cache: Some(manager.state_path("restic-cache")) }
}

pub(super) struct Runner {
    pub(super) manager: Manager,
    pub(super) settings: Settings,
    pub(super) restic: Restic,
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

    pub(super) fn cluster(&self) -> &str {
        self.manager.cluster_id()
    }

    /// Does the work, and stores what has come of it.
    pub(super) async fn recorded(&self, work: Work, series: &Series) -> Result<String, Failure> {
        let span = tracing::debug_span!("backup", ?work, series = %series.name);
        self.run_and_record(work, series).instrument(span).await
    }

    #[shoal_common::boxed]
    async fn run_and_record(&self, work: Work, series: &Series) -> Result<String, Failure> {
        let began = clock::now();
        let result = match work {
            Work::Backup => return self.back_up(series).await,
            Work::Test => self.test(series).await,
            Work::Forget => self.forget(series).await.map(|()| String::new()),
            Work::Prune => self.prune().await.map(|()| String::new()),
        };
        self.record(work, &series.name, result.as_ref().map(|_| began)).await?;
        result
    }

    pub(super) async fn record(
        &self,
        work: Work,
        series: &str,
        outcome: Result<Timestamp, &Failure>,
    ) -> Result<(), ControlError> {
        let outcome = outcome.map_err(|Failure { cause, remedy }| {
            tracing::warn!(?work, series, cause, "a backup operation failed");
            (cause.clone(), remedy.unwrap_or("fix the cause").to_owned())
        });
        let record =
            |state: &_| Ok(backups::record(state, (work, series), outcome.clone(), clock::now()));
        edit::step(self.manager.store(), record).await
    }

    pub(super) async fn unlock(&self, access: Access) -> Result<(), ResticError> {
        if self.restic.unlock(self.cluster(), access).await? {
            tracing::info!("removed a former leader's lock from the backup repository");
        }
        Ok(())
    }

    /// The first snapshot of a new set. Its number continues the repository's, because the state may
    /// have been restored from before the last snapshots.
    pub(super) async fn new_snapshot(&self, series: &str) -> Result<Stored, Failure> {
        let term = self.manager.part::<Backups>();
        let term = term.ok_or_else(|| "this manager is no longer the leader".to_owned())?;
        let cluster = self.cluster().to_owned();
        let known = *term.sequence.lock();
        let last = match known {
            Some(last) => last,
            None => {
                let all = self.restic.snapshots().await?;
                let own = all.iter().filter(|stored| stored.snapshot.cluster == cluster);
                own.map(|stored| stored.snapshot.order()).fold(0, i64::max)
            }
        };
        let time = clock::now();
        let last = last.max(self.manager.store().read(backups::known_sequence));
        let next = backups::next_sequence(last, time);
        self.raise_sequence(next).await?;
        let sequence = Some(next);
        *term.sequence.lock() = sequence;
        let snapshot =
            Snapshot { series: series.to_owned(), cluster, time, sequence, ..Snapshot::default() };
        Ok(Stored { snapshot, set_size: 1, images: Vec::new() })
    }

    /// Has to precede the snapshot, so that every later sync gets a higher number.
    pub(super) async fn raise_sequence(&self, number: i64) -> Result<(), ControlError> {
        edit::records(self.manager.store(), |state| {
            let stored = SEQUENCE.get(state, "")?;
            SEQUENCE.put(state, "", &stored.map_or(number, |stored| stored.max(number)))
        })
        .await
    }

    /// Stores the output of a command.
    pub(super) async fn write(
        &self,
        new: &Stored,
        source: &[OsString],
    ) -> Result<Snapshot, Failure> {
        self.write_sized(new, source, 0).await
    }

    /// The same for an output of about `total` bytes, which gives the remaining time.
    pub(super) async fn write_sized(
        &self,
        new: &Stored,
        source: &[OsString],
        total: u64,
    ) -> Result<Snapshot, Failure> {
        let upload = Arc::new(Upload::new(&new.snapshot.series));
        if let Some(term) = self.manager.part::<Backups>() {
            *term.upload.lock() = Arc::downgrade(&upload);
        }
        let progress = |done| {
            upload.record(Amount { done, total });
            let mut shown = self.shown.lock();
            shown.done = done;
            shown.total = total;
        };
        progress(0);
        Ok(self.restic.back_up(new, source, &progress).await?)
    }

    async fn forget(&self, series: &Series) -> Result<(), Failure> {
        self.restic.reach(false).await?;
        let all = self.restic.snapshots().await?;
        let expired =
            |state: &_| backups::expired(state, series, &all, self.cluster(), clock::now());
        let ids = self.manager.store().read(expired);
        tracing::debug!(series = series.name, ?ids, "removing expired snapshots");
        if !ids.is_empty() {
            self.unlock(Access::Exclusive).await?;
        }
        Ok(self.restic.forget(self.cluster(), &ids).await?)
    }

    async fn prune(&self) -> Result<(), Failure> {
        self.restic.reach(false).await?;
        self.unlock(Access::Exclusive).await?;
        Ok(self.restic.prune(self.cluster()).await?)
    }

    async fn test(&self, series: &Series) -> Result<String, Failure> {
        let all = self.snapshots().await?;
        let snapshot = choose_snapshot(all.clone(), &series.name, None, self.cluster())?;
        if series.name == STATE {
            self.test_state(&snapshot, &all).await?;
        } else {
            self.test_data(series, &snapshot).await?;
        }
        Ok(format!("Snapshot {:.8} of {} can be restored.", snapshot.id, series.name))
    }

    async fn test_data(&self, series: &Series, snapshot: &Snapshot) -> Result<(), Failure> {
        let volume = if let Part::Volume(name) = Part::of(&series.name) { name } else { "test" };
        let trial = format!("--trial={}", snapshot.size);
        let mut failure = Failure::from("no node is ready to unpack it".to_owned());
        for node in self.manager.store().read(|state| backups::trial_nodes(state, series)) {
            let words = ["volume", "restore", &trial, "--node", &node, "--", volume];
            match self.feed(snapshot, &self.own_command(&words)?).await {
                // The next node may have more room.
                Err(of_node @ Failure { remedy: None, .. }) => failure = of_node,
                other => return other.map(drop),
            }
        }
        Err(failure)
    }

    pub(super) async fn snapshots(&self) -> Result<Vec<Snapshot>, Failure> {
        self.restic.reach(false).await?;
        Ok(self.restorable(self.restic.snapshots().await?))
    }

    pub(super) fn restorable(&self, mut all: Vec<Stored>) -> Vec<Snapshot> {
        let store = self.manager.store();
        store
            .read(|state| backups::order_unnumbered(state, &mut all, self.cluster(), clock::now()));
        let restorable = backups::restorable(&all);
        store.read(|state| backups::under_present_names(state, restorable, self.cluster()))
    }

    /// Gives the snapshot's archive to one of this program's commands, and returns its output. The
    /// archive ends with a checksum, so one that breaks off changes nothing.
    pub(super) async fn feed(
        &self,
        snapshot: &Snapshot,
        line: &[OsString],
    ) -> Result<String, Failure> {
        let mut running = Runner::start(line)?;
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
        pipe.read_to_string(&mut output).await?;
        Runner::finish(running).await?;
        Ok(dumped.map(|()| output)?)
    }

    /// Starts a command with pipes for its input and output.
    pub(super) fn start(line: &[OsString]) -> io::Result<Running> {
        let mut command = Command::new(&line[0]);
        Running::start(command.args(&line[1..]).stdin(Stdio::piped()).stdout(Stdio::piped()))
    }

    pub(super) async fn finish(running: Running) -> Result<(), Failure> {
        let (status, errors) = running.wait().await?;
        if status.success() {
            return Ok(());
        }
        let last = errors.lines().last().map_or(status.to_string(), str::to_owned);
        Err(last.trim_start_matches("Error response from daemon: ").to_owned().into())
    }

    /// The command for one request to a node's API.
    pub(super) fn relay(
        &self,
        node: &str,
        method: &str,
        path: &str,
    ) -> Result<Vec<OsString>, String> {
        self.own_command(&["backup", "relay", node, method, path])
    }

    /// An upgrade may have replaced the program's file, so this names the running one.
    pub(super) fn own_command(&self, words: &[&str]) -> Result<Vec<OsString>, String> {
        let program =
            fs::canonicalize("/proc/self").map_err(|error| error.to_string())?.join("exe");
        let host = ["--host", self.manager.api_host()];
        Ok([program.into()]
            .into_iter()
            .chain(host.iter().chain(words).map(OsString::from))
            .collect())
    }
}
