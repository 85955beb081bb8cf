//! Creates and updates the services of a stack, each when its turn has come, and waits for them.

use super::{
    deployment::{Deployment, Prepared},
    label, labelled, poll_delay,
    standing::{Stage, Standing},
    submission::Submission,
};
use crate::{
    commands::task,
    error::{CliError, CliResult},
    text::at,
};
use serde_json::Value;
use shoal_stack_plan::{Action, FileIds, ServicePlan, Spec as _};
use shoal_stackfile::{Condition, Need};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};
use tokio::{signal::ctrl_c, time::sleep};

pub(super) async fn run(
    deployment: &Deployment<'_>,
    prepared: &Prepared,
    ids: &FileIds,
) -> CliResult<()> {
    let services = &prepared.plan.services;
    let tasks = prepared.cluster.services.values().flat_map(|live| &live.tasks);
    let mut rollout = Rollout {
        deployment,
        prepared,
        services,
        ids,
        earlier: tasks.map(|task| (task.id.clone(), task.state.clone())).collect(),
        pending: services.iter().map(|service| service.spec.name()).collect(),
        sent: BTreeMap::new(),
        given_up: BTreeSet::new(),
        view: None,
    };
    let end = tokio::select! {
        end = rollout.watch() => end?,
        _ = ctrl_c() => "the wait was interrupted, but changes that have started will continue",
    };
    if rollout.may_detach() { Ok(()) } else { rollout.result(end) }
}

struct Rollout<'a> {
    deployment: &'a Deployment<'a>,
    prepared: &'a Prepared,
    services: &'a [ServicePlan],
    ids: &'a FileIds,
    /// States of the tasks before the deployment, by their ids.
    earlier: BTreeMap<String, String>,
    /// The full names of the services whose turn has not come.
    pending: BTreeSet<&'a str>,
    /// The other services, by their short names.
    sent: BTreeMap<&'a str, Standing>,
    /// Those that have not come up within the time limit.
    given_up: BTreeSet<&'a str>,
    view: Option<View>,
}

/// The stack at the last poll.
struct View {
    /// By their names.
    services: BTreeMap<String, Value>,
    /// The tasks of the present specifications, by their services' ids.
    tasks: BTreeMap<String, Vec<Value>>,
    nodes: Vec<Value>,
}

impl Rollout<'_> {
    /// Goes on until nothing more is to be expected. Returns why, in case that the stack is not whole.
    async fn watch(&mut self) -> CliResult<&'static str> {
        let (mut best, mut progress_at) = (0, Instant::now());
        let mut has_leader = true;
        loop {
            self.send_due().await?;
            let is_stuck = |(short, one): (&&str, &Standing)| {
                one.is_settled() || one.stage == Stage::Looping || self.lacks_network(short)
            };
            if self.may_detach() || self.sent.iter().all(is_stuck) {
                return Ok("it has failed");
            }
            let score = self.sent.values().map(|one| 1 + one.good).sum();
            if score > best {
                (best, progress_at) = (score, Instant::now());
            } else if self.patience().is_some_and(|limit| progress_at.elapsed() > limit) {
                // Services that can do without the late ones still get their turn.
                let late = self.sent.iter().filter(|(_, one)| !one.is_settled());
                self.given_up.extend(late.map(|(short, _)| *short));
                let count = self.sent.len();
                self.send_due().await?;
                if self.sent.len() == count {
                    return Ok("no further task has come up within --timeout");
                }
                progress_at = Instant::now();
            }
            sleep(poll_delay(progress_at.elapsed())).await;
            match self.look().await {
                // The managers are electing a leader.
                Err(error @ CliError::Daemon { status: 500.., .. }) => {
                    if std::mem::take(&mut has_leader) {
                        self.deployment.output.note(format!("waiting: {error}"));
                    }
                }
                Err(error) => return Err(error),
                Ok(()) => has_leader = true,
            }
        }
    }

    /// `--timeout`, and the longest pause that the file itself asks for.
    fn patience(&self) -> Option<Duration> {
        let updates = self.services.iter().flat_map(|service| &service.spec.update_config);
        let pauses = updates
            .map(|update| update.delay.unwrap_or(0).saturating_add(update.monitor.unwrap_or(0)));
        let pause = Duration::from_nanos(pauses.max().unwrap_or(0).unsigned_abs());
        Some(self.deployment.flags.time_limit()? + pause)
    }

    /// The cluster knows nothing of `depends_on`, so this program has to stay until all is sent.
    fn may_detach(&self) -> bool {
        let has_started = |standing: &Standing| standing.is_started(Instant::now());
        self.deployment.flags.detach
            && self.pending.is_empty()
            && (!self.deployment.awaits_start || self.sent.values().all(has_started))
    }

    async fn send_due(&mut self) -> CliResult<()> {
        let Deployment { client, output, .. } = self.deployment;
        let Prepared { cluster, logins, .. } = self.prepared;
        for service in self.services {
            let name = service.spec.name();
            if !self.pending.contains(name) {
                continue;
            }
            if let Some(others) = self.awaited(&service.needs) {
                output.progress(name, format!("waiting for {others}"));
                continue;
            }
            if service.action == Action::Keep {
                // Scripts for Docker's client take each service's name and ID from this line.
                let id = &cluster.services[name].id;
                let line = format!("Updating service {name} (id: {id}): it is up to date");
                if self.deployment.lists_unchanged {
                    output.service_step(name, line);
                }
                if self.view.is_none() {
                    self.view = Some(View::fetch(self.deployment).await?);
                }
            } else {
                let mut spec = service.spec.clone();
                self.ids.fill(&mut spec)?;
                let present = cluster.services.get(name);
                Submission { spec: &spec, present, pending: &self.pending, logins }
                    .send(client, output)
                    .await?;
            }
            self.pending.remove(name);
            let standing = match self.prepared.plan.data.blocked.get(name) {
                Some(reason) => Standing::blocked(reason),
                None => Standing::new(service.has_to_end),
            };
            self.sent.insert(&service.key, standing);
            // The last poll still describes it, so a chain of unchanged services needs no further one.
            if service.action == Action::Keep {
                self.observe(service)?;
            }
        }
        Ok(())
    }

    /// The names of the services that are not as they are needed, if there are any.
    fn awaited(&self, needs: &[Need]) -> Option<String> {
        let is_met = |need: &Need| {
            self.holds(need) || !need.is_required && self.hopeless().contains(&*need.service)
        };
        let open: Vec<&str> = needs.iter().filter(|n| !is_met(n)).map(|n| &*n.service).collect();
        (!open.is_empty()).then(|| open.join(", "))
    }

    /// Whether the service shares the network of one that has failed.
    fn lacks_network(&self, short: &str) -> bool {
        let own = self.services.iter().filter(|service| service.key == short);
        own.flat_map(|service| &service.needs).any(|need| {
            need.condition == Condition::Created && self.hopeless().contains(&*need.service)
        })
    }

    fn holds(&self, need: &Need) -> bool {
        self.sent.get(&*need.service).is_some_and(|other| other.meets(need.condition))
    }

    /// The services that have failed, and those that wait for them in vain.
    fn hopeless(&self) -> BTreeSet<&str> {
        let mut all: BTreeSet<&str> = self.given_up.clone();
        for ServicePlan { key: short, needs, .. } in self.services {
            let is_vain = |n: &Need| n.is_required && all.contains(&*n.service) && !self.holds(n);
            let is_hopeless = match self.sent.get(short.as_str()) {
                Some(one) => matches!(one.stage, Stage::Failed | Stage::Looping),
                None => needs.iter().any(is_vain),
            };
            all.extend(is_hopeless.then_some(short.as_str()));
        }
        all
    }

    async fn look(&mut self) -> CliResult<()> {
        self.view = Some(View::fetch(self.deployment).await?);
        let mut has_come_up = false;
        for service in self.services {
            has_come_up |= self.observe(service)?;
        }
        self.deployment.output.end_poll();
        if has_come_up {
            self.sent.values_mut().for_each(Standing::forgive);
        }
        Ok(())
    }

    /// Returns whether the service has just come up.
    fn observe(&mut self, planned: &ServicePlan) -> CliResult<bool> {
        let standing = self.sent.get_mut(&*planned.key).filter(|standing| !standing.is_settled());
        let (Some(standing), Some(view)) = (standing, &self.view) else { return Ok(false) };
        let name = planned.spec.name();
        let service =
            view.services.get(name).ok_or_else(|| CliError::io(name, "it was removed"))?;
        let tasks = view.tasks.get(at(service, "/ID")).map_or(&[][..], Vec::as_slice);
        standing.observe(service, tasks, &view.nodes, &self.earlier, Instant::now())?;
        let is_up = matches!(standing.stage, Stage::Stable | Stage::Completed);
        if is_up {
            self.deployment.output.ready(name, &standing.text);
        } else {
            self.deployment.output.progress(name, &standing.text);
        }
        Ok(is_up)
    }

    fn result(&self, end: &str) -> CliResult<()> {
        let problem = |ServicePlan { key: short, spec, needs, .. }: &ServicePlan| {
            let name = spec.name();
            Some(match (self.sent.get(short.as_str()), self.awaited(needs)) {
                (Some(Standing { stage: Stage::Stable | Stage::Completed, .. }), _) => return None,
                (Some(Standing { text, .. }), _) => {
                    format!("\n{name}: {text}\n`shoal service explain {name}` shows the cause")
                }
                (None, Some(others)) => format!("\n{name}: not deployed, as it waits for {others}"),
                (None, None) => format!("\n{name}: not deployed"),
            })
        };
        let problems: String = self.services.iter().filter_map(problem).collect();
        match problems.is_empty() {
            true => Ok(()),
            false => {
                Err(CliError::usage(format!("stack {}: {end}{problems}", self.deployment.stack)))
            }
        }
    }
}

impl View {
    async fn fetch(deployment: &Deployment<'_>) -> CliResult<View> {
        let client = &deployment.client;
        let label = [label(deployment.stack)?];
        // Tasks come first. Otherwise those that a rollback has just made current would be taken for
        // the deployment's.
        let mut tasks: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for task in task::find(client, "label", &label, &["_up-to-date=true".to_owned()]).await? {
            tasks.entry(at(&task, "/ServiceID").to_owned()).or_default().push(task);
        }
        let services: Vec<Value> =
            client.get(&format!("/services?{}", labelled(&label[0]))).await?;
        let named =
            services.into_iter().map(|service| (at(&service, "/Spec/Name").to_owned(), service));
        Ok(View { services: named.collect(), tasks, nodes: client.get("/nodes").await? })
    }
}
