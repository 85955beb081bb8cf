//! `compose up` without `--detach`: follows the logs until all tasks have exited, and stops the
//! services on Ctrl-C.
use super::{Target, interruption, life, logs, tasks::Exit};
use crate::{
    args::{ComposeUp, LogLines},
    commands::stack::{self, ENDED, POLL_INTERVAL, facts},
    error::{CliError, CliResult},
    text::at,
};
use serde_json::Value;
use shoal_stack_plan::Spec as _;
use shoal_stackfile::Condition;
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The last lines of a task may arrive after the news of its end.
const LOG_DELAY: Duration = Duration::from_secs(1);
/// The exit code of a task that a stop has ended.
const TERMINATED: u8 = 143;

pub(super) struct Attached<'a> {
    target: &'a Target<'a>,
    services: BTreeSet<String>,
    /// The cluster's time before the deployment.
    since: String,
    /// The ids of the tasks whose end is no news.
    ended: BTreeSet<String>,
}

/// Why the command ends.
enum End {
    /// No task is left.
    Idle,
    /// The services have to be stopped first.
    Abort(u8),
}

impl<'a> Attached<'a> {
    /// Call this before the deployment.
    pub(super) async fn begin(
        target: &'a Target<'a>,
        services: BTreeSet<String>,
    ) -> CliResult<Attached<'a>> {
        let since = at(&target.client.get("/info").await?, "/SystemTime").to_owned();
        let tasks = facts::tasks(target.client, &target.name).await?;
        let ended = tasks.iter().filter(|task| has_ended(task));
        let ended = ended.map(|task| at(task, "/ID").to_owned()).collect();
        Ok(Attached { target, services, since, ended })
    }

    pub(super) async fn follow(mut self, args: &ComposeUp) -> CliResult<u8> {
        let target = self.target;
        let services = Vec::from_iter(self.services.iter().cloned());
        let lines = LogLines {
            details: false,
            follow: true,
            since: Some(self.since.clone()),
            tail: "all".to_owned(),
            timestamps: false,
        };
        let shown = if args.services.is_empty() { &services } else { &args.services };
        let format = logs::format(args.style);
        let mut logs =
            pin!(stack::logs::run(target.client, &target.name, shown, lines, None, format));
        let end = tokio::select! {
            result = &mut logs => {
                result?;
                return Err(CliError::usage("the logs have ended, and the services keep running"));
            }
            code = interruption() => End::Abort(code?),
            end = self.watch(args) => {
                timeout(LOG_DELAY, &mut logs).await.unwrap_or(Ok(()))?;
                end?
            }
        };
        let End::Abort(code) = end else { return Ok(0) };
        tokio::select! {
            stopped = life::stop(target, &services, None) => stopped.map(|()| code),
            code = interruption() => code,
        }
    }

    async fn watch(&mut self, args: &ComposeUp) -> CliResult<End> {
        let target = self.target;
        let deployed = target.deployed().await?;
        let own = self.services.iter().filter_map(|key| deployed.get(&target.full_name(key)));
        let has_schedule = own.clone().any(|service| service.spec.is_scheduled());
        let keys = BTreeMap::from_iter(own.map(|it| (it.id.as_str(), target.key_of(it))));
        let needs = target.project()?.needs()?.into_iter().flat_map(|(_, needs)| needs);
        let steps = needs.filter(|need| need.condition == Condition::Completed);
        let steps = BTreeSet::from_iter(steps.map(|need| need.service));
        let aborts = args.abort_on_container_exit || args.exit_code_from.is_some();
        let mut reported = BTreeSet::new();
        let mut was_idle = false;
        loop {
            sleep(POLL_INTERVAL).await;
            let mut tasks = facts::tasks(target.client, &target.name).await?;
            tasks.retain(|task| keys.contains_key(at(task, "/ServiceID")));
            let mut exits = BTreeMap::new();
            for task in &tasks {
                let key = keys[at(task, "/ServiceID")];
                let obstacle = at(task, "/Status/Err");
                if !has_ended(task) {
                    if !obstacle.is_empty() && reported.insert((key, obstacle.to_owned())) {
                        eprintln!("{key} is waiting: {obstacle}");
                    }
                } else if self.ended.insert(at(task, "/ID").to_owned()) {
                    match Exit::of(task) {
                        Exit::Code(code) => {
                            eprintln!("{key} exited with code {code}");
                            exits.insert(key, code);
                        }
                        Exit::Failed(cause) => return Err(CliError::io(key, cause)),
                        Exit::Stopped => {}
                    }
                }
            }
            let chosen = args.exit_code_from.as_deref();
            // A step that others wait for is meant to end.
            exits.retain(|key, code| *code != 0 || !steps.contains(*key) || chosen == Some(*key));
            if aborts && let Some(highest) = exits.values().max() {
                let of_chosen = chosen.map(|key| exits.get(key).copied().unwrap_or(TERMINATED));
                return Ok(End::Abort(of_chosen.unwrap_or(*highest)));
            }
            // A task's successor appears a moment after its end.
            let has_news = |id: &&str| self.has_run(&tasks, id);
            let is_idle = !has_schedule && tasks.iter().all(has_ended) && keys.keys().all(has_news);
            if is_idle && was_idle {
                return Ok(End::Idle);
            }
            was_idle = is_idle;
        }
    }

    /// Whether a service has had a task since the command began. A new one may wait for its first.
    fn has_run(&self, tasks: &[Value], service: &str) -> bool {
        let time = |text: &str| chrono::DateTime::parse_from_rfc3339(text).ok();
        let mut own = tasks.iter().filter(|task| at(task, "/ServiceID") == service);
        own.any(|task| time(at(task, "/Status/Timestamp")) >= time(&self.since))
    }
}

fn has_ended(task: &Value) -> bool {
    ENDED.contains(&at(task, "/Status/State"))
}
