//! The execs of this node. At most [`MAX_EXECS`] are kept in memory, including ended ones with
//! their exit codes.
use crate::error::ApiError;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use chrono::{DateTime, Utc};
use parking_lot::Mutex;
use serde_json::{Value, json};
use shoal_common::DetachKeys;
use shoal_containers::{ExecInput, ExecSpec, new_id};
use std::{collections::BTreeMap, time::Duration};
use tokio::{sync::watch, time::timeout};

/// Maximum number of execs that are kept. Beyond it the oldest one that does not run is removed.
/// If all of them run, a new exec gets 409.
const MAX_EXECS: usize = 1000;
/// Maximum time that a resize waits for the start of its process (Docker's value).
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The execs of this node. An extension of every request.
#[derive(Default)]
pub(crate) struct Execs(Mutex<Table>);

#[derive(Default)]
struct Table {
    execs: BTreeMap<String, Exec>,
    /// Number of the next exec. The smallest number is the oldest exec.
    next: u64,
}

struct Exec {
    number: u64,
    plan: ExecPlan,
    phase: watch::Sender<Phase>,
    /// Process id on the host; 0 before the start.
    pid: i32,
    /// Whether a client has got its exit code.
    is_read: bool,
}

/// What a client has asked for when it created an exec.
#[derive(Clone)]
pub(super) struct ExecPlan {
    /// Id of the container.
    pub(super) container: String,
    /// Start of the container's run in which the exec was created.
    pub(super) run: Option<DateTime<Utc>>,
    pub(super) spec: ExecSpec,
    /// `None`: Docker's default.
    pub(super) keys: Option<DetachKeys>,
    /// Whether the client receives standard output.
    pub(super) stdout: bool,
    /// Whether the client receives standard error.
    pub(super) stderr: bool,
}

/// `Created → Starting → Running → Ended`. An exec that was not started is `Created` again.
#[derive(Clone)]
pub(super) enum Phase {
    Created,
    Starting,
    /// With its process id on the host, or 0 if that is unknown.
    Running(ExecInput, i32),
    Ended(i32),
}

impl Execs {
    /// Adds an exec and returns its id.
    pub(super) fn add(&self, plan: ExecPlan) -> Result<String, ApiError> {
        let mut table = self.0.lock();
        if table.execs.len() >= MAX_EXECS {
            let idle = |e: &Exec| matches!(*e.phase.borrow(), Phase::Ended(_) | Phase::Created);
            let oldest = table.execs.iter().filter(|(_, e)| idle(e)).min_by_key(|(_, e)| e.number);
            let Some(id) = oldest.map(|(id, _)| id.clone()) else {
                return Err(ApiError::conflict(format!(
                    "{MAX_EXECS} exec commands run on this node already: stop some first"
                )));
            };
            table.execs.remove(&id);
        }
        let number = table.next;
        table.next += 1;
        let id = new_id();
        let exec = Exec {
            number,
            plan,
            phase: watch::Sender::new(Phase::Created),
            pid: 0,
            is_read: false,
        };
        table.execs.insert(id.clone(), exec);
        Ok(id)
    }

    pub(super) fn set(&self, id: &str, phase: Phase) {
        if let Some(exec) = self.0.lock().execs.get_mut(id) {
            if let Phase::Running(_, pid) = &phase {
                exec.pid = *pid;
            }
            exec.phase.send_replace(phase);
        }
    }

    /// Claims an exec, which can be started once.
    pub(super) fn claim(&self, id: &str) -> Result<ExecPlan, ApiError> {
        let table = self.0.lock();
        let exec = table.execs.get(id).ok_or_else(|| no_such(id))?;
        let state = match *exec.phase.borrow() {
            Phase::Created => None,
            Phase::Starting | Phase::Running(..) => Some("is already running"),
            Phase::Ended(_) => Some("has already run"),
        };
        if let Some(state) = state {
            return Err(ApiError::conflict(format!("exec command {id} {state}")));
        }
        exec.phase.send_replace(Phase::Starting);
        Ok(exec.plan.clone())
    }

    /// Forgets an exec that can never be started.
    pub(super) fn forget(&self, id: &str) {
        self.0.lock().execs.remove(id);
    }

    /// The input of a running exec. Waits for its start, because clients send the terminal's size
    /// at the same time.
    pub(super) async fn running(&self, id: &str) -> Result<ExecInput, ApiError> {
        let mut phase = {
            let table = self.0.lock();
            table.execs.get(id).ok_or_else(|| no_such(id))?.phase.subscribe()
        };
        let begun = |phase: &Phase| !matches!(phase, Phase::Created | Phase::Starting);
        match timeout(START_TIMEOUT, phase.wait_for(begun)).await {
            Ok(Ok(phase)) => match &*phase {
                Phase::Running(input, _) => Ok(input.clone()),
                _ => Err(ApiError::conflict(format!("exec {id} is not running"))),
            },
            Ok(Err(_)) => Err(no_such(id)),
            Err(_) => Err(ApiError::conflict(format!("exec {id} was not started"))),
        }
    }

    /// Ids of a container's execs that have not ended.
    pub(crate) fn of(&self, container: &str) -> Vec<String> {
        let table = self.0.lock();
        let open = table.execs.iter().filter(|(_, exec)| {
            exec.plan.container == container && !matches!(*exec.phase.borrow(), Phase::Ended(_))
        });
        open.map(|(id, _)| id.clone()).collect()
    }

    /// An exec as `GET /exec/{id}/json` returns it. It is gone with its container, unless
    /// nobody has read its exit code yet: a slow client asks after the last output.
    pub(super) fn json(&self, id: &str, exists: impl Fn(&str) -> bool) -> Result<Value, ApiError> {
        let mut table = self.0.lock();
        let exec = table.execs.get_mut(id).ok_or_else(|| no_such(id))?;
        let (running, code) = match *exec.phase.borrow() {
            Phase::Created => (false, None),
            Phase::Starting | Phase::Running(..) => (true, None),
            Phase::Ended(code) => (false, Some(code)),
        };
        let is_news = code.is_some() && !std::mem::replace(&mut exec.is_read, true);
        if !is_news && !exists(&exec.plan.container) {
            return Err(no_such(id));
        }
        let ExecPlan { container, spec, keys, stdout, stderr, .. } = &exec.plan;
        let keys = keys.as_ref().map(|keys| BASE64_STANDARD.encode(keys.codes()));
        Ok(json!({
            "ID": id,
            "Running": running,
            "ExitCode": code,
            "ProcessConfig": {
                "tty": spec.tty,
                "entrypoint": spec.cmd.first(),
                "arguments": spec.cmd.get(1..).unwrap_or_default(),
                "privileged": spec.privileged,
                "user": spec.user.clone().unwrap_or_default(),
            },
            "OpenStdin": spec.stdin,
            "OpenStderr": stderr,
            "OpenStdout": stdout,
            "CanRemove": false,
            "ContainerID": container,
            "DetachKeys": keys.unwrap_or_default(),
            "Pid": exec.pid,
        }))
    }
}

pub(super) fn no_such(id: &str) -> ApiError {
    ApiError::not_found(format!("No such exec instance: {id}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(container: &str) -> ExecPlan {
        let spec = ExecSpec { cmd: vec!["true".to_owned()], ..ExecSpec::default() };
        let container = container.to_owned();
        ExecPlan { container, run: None, spec, keys: None, stdout: true, stderr: true }
    }

    #[test]
    fn an_exec_is_started_once_and_keeps_its_exit_code() {
        let execs = Execs::default();
        let id = execs.add(plan("c")).unwrap();
        assert_eq!(execs.of("c"), std::slice::from_ref(&id));
        execs.claim(&id).unwrap();
        let refusal = execs.claim(&id).err().unwrap();
        assert_eq!(refusal.message, format!("exec command {id} is already running"));
        execs.set(&id, Phase::Ended(3));
        assert_eq!(execs.json(&id, |_| false).unwrap()["ExitCode"], 3);
        assert_eq!(execs.json(&id, |_| false), Err(no_such(&id)));
        assert_eq!(execs.json(&id, |_| true).unwrap()["ExitCode"], 3);
        assert_eq!(execs.of("c"), Vec::<String>::new());
        let refusal = execs.claim(&id).err().unwrap();
        assert_eq!((refusal.status.as_u16(), refusal.message.contains("already run")), (409, true));
    }

    #[test]
    fn the_oldest_exec_that_does_not_run_makes_room() {
        let execs = Execs::default();
        let ids: Vec<String> = (0..MAX_EXECS).map(|_| execs.add(plan("c")).unwrap()).collect();
        ids.iter().skip(1).for_each(|id| drop(execs.claim(id).unwrap()));
        execs.add(plan("new")).unwrap();
        assert_eq!(execs.claim(&ids[0]).err().unwrap().status.as_u16(), 404);
        execs.claim(&execs.of("new")[0]).unwrap();
        assert_eq!(execs.add(plan("c")).unwrap_err().status.as_u16(), 409);
    }
}
