//! Runs the scheduled backups, one after another, and users' jobs beside them.
//!
//! Each job has a tokio task, which ends with the term, and with it its restic.
mod node_set;
mod restore;
mod save;
mod state;
mod upload;
mod work;

use parking_lot::Mutex;
use serde_json::json;
use shoal_common::{boxed, chain, spawn};
use shoal_decisions::backups::{self, Series, Work};
use shoal_manager::{
    Manager, clock, edit,
    feature::{ManagerPart, NewTerm, Pacer, Reply},
};
use shoal_model::{
    ControlCall, ControlError, ErrorKind, Finding, State, Timestamp,
    backups::{
        BackupCall, BackupOverview, Enable, HISTORIES, IMAGES, Job, JobStatus, SETTINGS, is_named,
    },
};
use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio_util::sync::CancellationToken;
use upload::Upload;
use work::{Failure, Runner, Shown};

const INTERVAL: Duration = Duration::from_secs(1);
/// Jobs that are remembered. While all of them run, further ones are refused.
const MAX_JOBS: usize = 16;

pub(crate) fn create(term: &NewTerm) -> Arc<dyn ManagerPart> {
    Arc::new(Backups { term_end: term.end(), ..Backups::default() })
}

/// The scheduled backups. Empty on a manager that does not lead.
pub fn overview(manager: &Manager) -> BackupOverview {
    if manager.part::<Backups>().is_none() {
        return BackupOverview::default();
    }
    manager.store().read(|state| backups::overview(state, clock::now()))
}

/// The backups of one term.
#[derive(Default)]
struct Backups {
    /// Cancelled when the term ends.
    term_end: CancellationToken,
    /// Held by whatever writes to the repository, so that no prune meets a backup.
    turn: tokio::sync::Mutex<()>,
    /// Cancelled when the repository changes, so that no result counts for another one.
    present: Mutex<CancellationToken>,
    jobs: Mutex<VecDeque<Shown>>,
    /// The cluster's highest sequence number in the repository, once this leader has read it.
    sequence: Mutex<Option<i64>>,
    /// The snapshot that is being written.
    upload: Mutex<Weak<Upload>>,
}

#[boxed]
impl ManagerPart for Backups {
    async fn run(self: Arc<Self>, manager: Manager, stop: CancellationToken) {
        self.follow_schedules(manager, stop).await;
    }

    async fn call(self: Arc<Self>, manager: &Manager, call: ControlCall) -> Option<Reply> {
        let ControlCall::Backup(call) = call else { return None };
        Some(self.handle(manager, call).await)
    }

    fn findings(&self, manager: &Manager, now: Timestamp) -> Vec<Finding> {
        manager.store().read(|state| backups::findings(state, now))
    }
}

fn refusal(why: impl ToString) -> ControlError {
    ControlError::new(ErrorKind::FailedPrecondition, why.to_string())
}

impl Backups {
    /// Runs until `stop`.
    async fn follow_schedules(&self, manager: Manager, stop: CancellationToken) {
        let rounds = async {
            let mut pacer = Pacer::new(manager.store().watch());
            loop {
                let is_idle = !manager.store().read(has_work_soon);
                pacer.next_round(INTERVAL, is_idle).await;
                let _turn = self.turn.lock().await;
                let present = self.present.lock().clone();
                let Ok(runner) = Runner::new(&manager, Shown::default()) else { continue };
                if let Err(error) =
                    edit::all(manager.store(), |state| backups::outdated(state, clock::now())).await
                {
                    tracing::warn!(error = %chain(&error), "cannot remove the records of earlier backups");
                }
                if let Some((work, series)) =
                    manager.store().read(|state| backups::due(state, clock::now()))
                {
                    present.run_until_cancelled(runner.recorded(work, &series)).await;
                }
            }
        };
        stop.run_until_cancelled(rounds).await;
    }

    async fn handle(
        self: &Arc<Self>,
        manager: &Manager,
        call: BackupCall,
    ) -> Result<String, ControlError> {
        let overview = || {
            let mut overview = manager.store().read(|state| backups::overview(state, clock::now()));
            if let Some(upload) = self.upload.lock().upgrade() {
                upload.show_in(&mut overview);
            }
            json!(overview)
        };
        let response = match call {
            BackupCall::List => overview(),
            BackupCall::Enable(change) => {
                self.enable(manager, change).await.map(|()| overview())?
            }
            BackupCall::Disable => {
                edit::step(manager.store(), |state| Ok(SETTINGS.remove(state, ""))).await?;
                self.begin_anew(manager).await.map(|()| overview())?
            }
            BackupCall::Snapshots(name) => {
                let runner = Runner::new(manager, Shown::default()).map_err(refusal)?;
                let mut all = runner.snapshots().await.map_err(refusal)?;
                all.retain(|one| name.is_empty() || one.is_named(&name));
                json!(all)
            }
            BackupCall::Begin(job) => json!(self.begin(manager, job)?),
            BackupCall::Job(id) => {
                let found =
                    self.jobs.lock().iter().map(|job| job.lock().clone()).find(|job| job.id == id);
                let gone = "the job was interrupted by a change of leader: run the command again";
                json!(found.ok_or_else(|| ControlError::new(ErrorKind::NotFound, gone))?)
            }
        };
        Ok(response.to_string())
    }

    async fn enable(&self, manager: &Manager, change: Enable) -> Result<(), ControlError> {
        // A repository that has vanished must not be replaced by an empty one unasked.
        let (store, creates) = (manager.store(), change.repository.is_some());
        let new = store.read(|state| backups::enabled(state, change)).map_err(refusal)?;
        let reached = work::restic(manager, new.repository.clone()).reach(creates).await;
        reached.map_err(|error| refusal(Failure::from(error)))?;
        let former = store.read(backups::settings).map(|it| it.repository.location);
        edit::records(store, |state| SETTINGS.put(state, "", &new)).await?;
        match former {
            Some(former) if former != new.repository.location => self.begin_anew(manager).await,
            _ => Ok(()),
        }
    }

    async fn begin_anew(&self, manager: &Manager) -> Result<(), ControlError> {
        std::mem::take(&mut *self.present.lock()).cancel();
        *self.sequence.lock() = None;
        let all = |state: &State| {
            let histories = HISTORIES.all(state);
            let removed = histories.iter().flat_map(|it| HISTORIES.remove(state, it.0));
            Ok(removed.chain(IMAGES.remove(state, "")).collect())
        };
        edit::records(manager.store(), all).await
    }

    fn begin(self: &Arc<Self>, manager: &Manager, job: Job) -> Result<JobStatus, ControlError> {
        let status = JobStatus { id: shoal_identity::id::new(), ..JobStatus::default() };
        let (shown, own) = (Arc::new(Mutex::new(status.clone())), Arc::clone(self));
        let stop = self.term_end.clone();
        let present = self.present.lock().clone();
        let runner = Runner::new(manager, Arc::clone(&shown)).map_err(refusal)?;
        let mut jobs = self.jobs.lock();
        if jobs.len() >= MAX_JOBS {
            let ended = jobs.iter().position(|job| Arc::strong_count(job) == 1);
            jobs.remove(ended.ok_or_else(|| refusal(format!("{MAX_JOBS} jobs run already")))?);
        }
        jobs.push_back(Arc::clone(&shown));
        spawn(stop.run_until_cancelled_owned(async move {
            let outcome = present.run_until_cancelled(own.carry_out(&runner, job)).await;
            match outcome.unwrap_or_else(|| Err("the repository was changed".to_owned().into())) {
                Ok(result) => shown.lock().result = Some(result),
                Err(failure) => shown.lock().error = Some(failure.to_string()),
            }
        }));
        Ok(status)
    }

    async fn carry_out(&self, runner: &Runner, job: Job) -> Result<String, Failure> {
        let (work, name) = match job {
            Job::Restore(request) => return runner.restore(&request).await,
            Job::Accept { name } => return accept(runner, &name).await,
            Job::Run { .. } if runner.settings.paused => {
                let why = "backups are paused because the state was restored; `shoal backup enable` resumes them";
                return Err(why.to_owned().into());
            }
            Job::Run { name } => (Work::Backup, name),
            Job::Test { name } => (Work::Test, name),
        };
        let _turn = self.turn.lock().await;
        let mut results = Vec::new();
        for series in named(runner, &name)? {
            results.push(runner.recorded(work, &series).await?);
        }
        Ok(results.join("\n"))
    }
}

/// Whether work is due before an idle task's next round.
fn has_work_soon(state: &State) -> bool {
    let now = clock::now();
    // After the clock was set back, work can be due now but not later.
    [now.after(Pacer::MAX_IDLE), now].into_iter().any(|time| backups::due(state, time).is_some())
}

/// The series that a user means by this name.
fn named(runner: &Runner, name: &str) -> Result<Vec<Series>, String> {
    let mut all = runner.manager.store().read(|state| backups::series(state, &runner.settings));
    all.retain(|one| is_named(&one.name, name));
    if all.is_empty() {
        return Err(format!(
            "no service with the label {} has a volume {name}",
            shoal_labels::BACKUP
        ));
    }
    Ok(all)
}

async fn accept(runner: &Runner, name: &str) -> Result<String, Failure> {
    for series in named(runner, name)? {
        edit::step(runner.manager.store(), |state| Ok(backups::accept(state, &series.name)))
            .await?;
    }
    Ok(format!("The size of the last backup of {name} now counts as normal."))
}
