//! Waits until a service has converged.
use super::query;
use crate::{
    client::Client,
    error::{CliError, CliResult},
    text::{at, number},
};
use serde_json::{Value, json};
use shoal_labels::name;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// Interval between requests (Docker's).
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time that all tasks must run, if the update configuration has none.
const MONITOR: Duration = Duration::from_secs(5);

/// Waits until a service has converged, its update has ended, or its job is done. Fails if the update
/// is paused or rolled back. Ctrl-C ends the wait, not the update.
pub(crate) async fn wait(client: &Client, id: &str, quiet: bool) -> CliResult<()> {
    wait_for(Change::Update, client, id, quiet).await
}

/// As [`wait`], for a rollback that the user has asked for.
pub(crate) async fn wait_for_rollback(client: &Client, id: &str, quiet: bool) -> CliResult<()> {
    wait_for(Change::Rollback, client, id, quiet).await
}

/// What the user has asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Update,
    Rollback,
}

async fn wait_for(change: Change, client: &Client, id: &str, quiet: bool) -> CliResult<()> {
    tokio::select! {
        result = watch(change, client, id, quiet) => result,
        _ = tokio::signal::ctrl_c() => {
            println!("Operation continuing in background.");
            println!("Use `shoal service ps {id}` to check progress.");
            Ok(())
        }
    }
}

/// Whether a service has tasks only at the times of a schedule, so that none is to be waited for.
pub(super) fn is_scheduled(service: &Value) -> bool {
    !at(service, concat!("/Spec/Labels/", name!(SCHEDULE))).trim().is_empty()
        || at(service, concat!("/Spec/Labels/", name!(CRONJOB_ENABLE))).eq_ignore_ascii_case("true")
}

/// Prints progress, each change once.
pub(super) struct Printer {
    quiet: bool,
    printed: BTreeMap<String, String>,
}

impl Printer {
    pub(super) fn new(quiet: bool) -> Printer {
        Printer { quiet, printed: BTreeMap::new() }
    }

    pub(super) fn print(&mut self, what: &str, text: String) {
        if self.quiet || self.printed.get(what) == Some(&text) {
            return;
        }
        println!("{what}: {text}");
        self.printed.insert(what.to_owned(), text);
    }
}

async fn watch(change: Change, client: &Client, id: &str, quiet: bool) -> CliResult<()> {
    let mut printer = Printer::new(quiet);
    let tasks = query(&json!({ "service": { id: true }, "_up-to-date": { "true": true } }));
    let mut stable: Option<Instant> = None;
    let mut first_nodes: Option<BTreeSet<String>> = None;
    loop {
        let service: Value = client.get(&format!("/services/{id}")).await?;
        if is_scheduled(&service) {
            printer.print("schedule", "the job runs on its schedule".to_owned());
            return Ok(());
        }
        let monitor = monitor(&service);
        let message = at(&service, "/UpdateStatus/Message");
        let state = at(&service, "/UpdateStatus/State");
        if let Some(what) = update_failure(&service, change == Change::Rollback) {
            let name = at(&service, "/Spec/Name");
            let hint = format!("`shoal service explain {name}` shows the cause");
            return Err(CliError::usage(format!("{what}\n{hint}")));
        }
        if let Some(note) = changed_order(&service) {
            printer.print("order", note.to_owned());
        }
        let undone = change == Change::Update && state.starts_with("rollback");
        let label = at(&service, &format!("/Spec/Labels/{}", shoal_model::VERIFY_LABEL));
        let is_verified = shoal_labels::parse_flag(shoal_model::VERIFY_LABEL, label) == Ok(true);
        // Its tasks may all run long before their verdict.
        let is_on_probation = is_verified && state == "updating";
        // Between two moves, all tasks run.
        let is_rebalancing = service["Rebalancing"] == true;
        match state {
            _ if is_rebalancing => printer.print("rebalance", "moving tasks".to_owned()),
            "updating" if is_verified => {
                let step = message.strip_prefix("update in progress: ");
                step.into_iter().for_each(|step| printer.print("verify", step.to_owned()));
            }
            "completed" if is_verified && stable.is_none() => {
                printer.print("verify", message.to_owned());
                return Ok(());
            }
            "rollback_started" => printer.print("rollback", message.to_owned()),
            "completed" if stable.is_none() => return Ok(()),
            _ => {}
        }
        let has_nodes_left = may_have_nodes_left(&service);
        if !undone && !has_nodes_left && stable.is_some_and(|since| since.elapsed() >= monitor) {
            printer.print("verify", format!("Service {id} converged"));
            if state == "rollback_completed" {
                printer.print("rollback", message.to_owned());
            }
            return Ok(());
        }
        let tasks: Vec<Value> = client.get(&format!("/tasks?{tasks}")).await?;
        let nodes: Vec<Value> = client.get("/nodes").await?;
        let progress = ServiceProgress::of(&service, &tasks, &nodes, &mut first_nodes)?;
        for (what, text) in progress.lines {
            printer.print(what, text);
        }
        for task in tasks.iter().filter(|t| !at(t, "/Status/Err").is_empty()) {
            printer.print(&position(&service, task), at(task, "/Status/Err").to_owned());
        }
        for task in &tasks {
            if let Some(progress) = image_progress(task) {
                printer.print(&position(&service, task), progress.to_owned());
            }
        }
        if is_on_probation || is_rebalancing {
            stable = None;
        } else if !progress.converged || undone {
            if stable.take().is_some() && !has_nodes_left {
                printer.print("verify", "Detected task failure".to_owned());
            }
        } else if service.get("JobStatus").is_some() {
            println!("job complete");
            return Ok(());
        } else {
            let since = *stable.get_or_insert_with(Instant::now);
            let seconds = monitor.saturating_sub(since.elapsed()).as_secs() + 1;
            let text = format!("Waiting {seconds} seconds to verify that tasks are stable...");
            printer.print("verify", text);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// How far a task's node is with a slow transfer of its image.
pub(super) fn image_progress(task: &Value) -> Option<&str> {
    let message = at(task, "/Status/Message");
    let is_wanted = at(task, "/DesiredState") != "shutdown";
    (is_wanted && message.starts_with(shoal_model::FETCHING_IMAGE)).then_some(message)
}

/// Whether a global service is still being updated. Its new tasks do not show that: a node has none
/// until its turn comes, so the service looks converged between two nodes.
fn may_have_nodes_left(service: &Value) -> bool {
    let is_global = service.pointer("/Spec/Mode/Global").is_some();
    is_global && matches!(at(service, "/UpdateStatus/State"), "updating" | "rollback_started")
}

/// The time for which all tasks of a service must run.
pub(super) fn monitor(service: &Value) -> Duration {
    let given = u64::try_from(number(service, "/Spec/UpdateConfig/Monitor"));
    given.ok().filter(|n| *n > 0).map_or(MONITOR, Duration::from_nanos)
}

/// The leader's note on a `start-first` update that has had to stop a task first.
fn changed_order(service: &Value) -> Option<&str> {
    at(service, "/UpdateStatus/Message").split(['(', ')']).find(|it| it.starts_with("stop-first"))
}

/// Why the update of a service has ended badly, if it has.
pub(super) fn update_failure(service: &Value, wants_rollback: bool) -> Option<String> {
    let what = match at(service, "/UpdateStatus/State") {
        "paused" => "service update paused",
        "rollback_paused" => "service rollback paused",
        "rollback_completed" if !wants_rollback => "service rolled back",
        _ => return None,
    };
    Some(format!("{what}: {}", at(service, "/UpdateStatus/Message")))
}

/// A task's position, as Docker's client numbers it: `2/3`, or the node.
fn position(service: &Value, task: &Value) -> String {
    let slot = number(task, "/Slot");
    let total = |pointer: &str| service.pointer(pointer).and_then(Value::as_i64);
    if let Some(replicas) = total("/Spec/Mode/Replicated/Replicas") {
        format!("{slot}/{replicas}")
    } else if let Some(ends) = total("/Spec/Mode/ReplicatedJob/TotalCompletions") {
        format!("{}/{ends}", slot + 1)
    } else {
        at(task, "/NodeID").to_owned()
    }
}

/// Progress of a service.
pub(super) struct ServiceProgress {
    pub(super) converged: bool,
    pub(super) lines: Vec<(&'static str, String)>,
}

impl ServiceProgress {
    /// `first_nodes` are the nodes on which a global job had tasks at the first request. Nodes that
    /// join later are not waited for.
    pub(super) fn of(
        service: &Value,
        tasks: &[Value],
        nodes: &[Value],
        first_nodes: &mut Option<BTreeSet<String>>,
    ) -> CliResult<ServiceProgress> {
        let mode = |name: &str| service.pointer(&format!("/Spec/Mode/{name}"));
        let down = |id: &str| {
            let node = nodes.iter().find(|n| at(n, "/ID") == id);
            node.is_none_or(|n| at(n, "/Status/State") == "down")
        };
        let runs = |task: &&Value| {
            let running = |field| at(task, field) == "running";
            running("/Status/State") && running("/DesiredState") && !down(at(task, "/NodeID"))
        };
        if let Some(replicated) = mode("Replicated") {
            let running = tasks.iter().filter(runs).map(|t| number(t, "/Slot"));
            let running = running.collect::<BTreeSet<_>>().len();
            return Ok(ServiceProgress::overall(service, running, number(replicated, "/Replicas")));
        }
        if mode("Global").is_some() {
            let wanted = |t: &&Value| at(t, "/DesiredState") != "shutdown";
            let on: BTreeSet<&str> =
                tasks.iter().filter(wanted).map(|t| at(t, "/NodeID")).collect();
            if on.is_empty() {
                let lines = vec![("overall progress", "waiting for new tasks".to_owned())];
                return Ok(ServiceProgress { converged: false, lines });
            }
            let running = tasks.iter().filter(runs).map(|t| at(t, "/NodeID"));
            let running = running.collect::<BTreeSet<_>>().len();
            let all = i64::try_from(on.len()).unwrap_or(i64::MAX);
            return Ok(ServiceProgress::overall(service, running, all));
        }
        let iteration = service.pointer("/JobStatus/JobIteration/Index");
        let current = |t: &&Value| t.pointer("/JobIteration/Index") == iteration;
        let complete = |t: &&Value| at(t, "/Status/State") == "complete";
        if let Some(job) = mode("ReplicatedJob") {
            let total = number(job, "/TotalCompletions");
            let done = tasks.iter().filter(current).filter(complete).count();
            let done = i64::try_from(done).unwrap_or(i64::MAX);
            let active = |t: &&Value| {
                !["complete", "shutdown", "failed", "rejected", "orphaned", "remove"]
                    .contains(&at(t, "/Status/State"))
            };
            let active = tasks.iter().filter(current).filter(active).count();
            let max = number(job, "/MaxConcurrent").min(total - done);
            let lines = vec![
                ("job progress", format!("{done} out of {total} complete")),
                ("active tasks", format!("{active} out of {max} tasks")),
            ];
            return Ok(ServiceProgress { converged: done == total, lines });
        }
        if mode("GlobalJob").is_none() {
            return Err(CliError::usage("unrecognized service mode"));
        }
        let on = |t: &Value| at(t, "/NodeID").to_owned();
        if first_nodes.is_none() && (!tasks.is_empty() || nodes.is_empty()) {
            *first_nodes = Some(tasks.iter().filter(current).map(on).collect());
        }
        let Some(first) = first_nodes else {
            let lines = vec![("job progress", "waiting for tasks".to_owned())];
            return Ok(ServiceProgress { converged: false, lines });
        };
        let done = tasks.iter().filter(current).filter(complete).map(on);
        let done = done.filter(|n| first.contains(n)).collect::<BTreeSet<_>>().len();
        let lines = vec![("job progress", format!("{done} out of {} complete", first.len()))];
        Ok(ServiceProgress { converged: done == first.len(), lines })
    }

    fn overall(service: &Value, running: usize, wanted: i64) -> ServiceProgress {
        let rollback = at(service, "/UpdateStatus/State").starts_with("rollback");
        let what = if rollback { "rolling back update: " } else { "" };
        let converged = i64::try_from(running) == Ok(wanted);
        let text = format!("{what}{running} out of {wanted} tasks");
        ServiceProgress { converged, lines: vec![("overall progress", text)] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_global_service_has_not_converged_before_its_update_ends() {
        let waits = |mode: &str, state: &str| {
            let service = json!({"Spec": {"Mode": {mode: {}}}, "UpdateStatus": {"State": state}});
            may_have_nodes_left(&service)
        };
        assert!(waits("Global", "updating"));
        assert!(waits("Global", "rollback_started"));
        assert!(!waits("Global", "completed"));
        assert!(!waits("Global", "rollback_completed"));
        assert!(!waits("Replicated", "updating"));
    }
}
