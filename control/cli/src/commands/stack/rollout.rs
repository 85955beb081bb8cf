//! Creates and updates the services of a stack, each when its turn has come, and waits for them.

use super::{
    deploy::Plan,
    label, labelled,
    standing::{Stage, Standing},
    versions::name_of,
};
use crate::{
    client::Client,
    commands::{bundle, progress::Printer, task},
    compose::Need,
    error::{CliError, CliResult},
    text::{at, number},
};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};
use tokio::{signal::ctrl_c, time::sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(client: &Client, plan: &Plan) -> CliResult<()> {
    let label = label(&plan.args.stack)?;
    let earlier = task::find(client, "label", std::slice::from_ref(&label), &[]).await?;
    let state = |task: &Value| (at(task, "/ID").to_owned(), at(task, "/Status/State").to_owned());
    let earlier = earlier.iter().map(state).collect();
    let printer = Printer::new(plan.args.quiet);
    let mut rollout = Rollout { client, plan, label, earlier, printer, sent: BTreeMap::new() };
    if plan.args.detach {
        return rollout.send_due().await;
    }
    let end = tokio::select! {
        end = rollout.watch() => end?,
        _ = ctrl_c() => "the wait was interrupted, and what has begun goes on",
    };
    rollout.result(end)
}

struct Rollout<'a> {
    client: &'a Client,
    plan: &'a Plan,
    label: String,
    /// States of the tasks before the deployment, by their ids.
    earlier: BTreeMap<String, String>,
    printer: Printer,
    /// The services that were created or updated, by their short names.
    sent: BTreeMap<&'a str, Standing>,
}

impl Rollout<'_> {
    /// Goes on until nothing more is to be expected. Returns why, in case that the stack is not whole.
    async fn watch(&mut self) -> CliResult<&'static str> {
        let (mut best, mut progress_at) = (0, Instant::now());
        loop {
            self.send_due().await?;
            let is_stuck = |one: &Standing| one.is_settled() || one.stage == Stage::Looping;
            if self.sent.values().all(is_stuck) {
                return Ok("it has failed");
            }
            let score = self.sent.values().map(|one| 1 + one.good).sum();
            if score > best {
                (best, progress_at) = (score, Instant::now());
            } else if self.patience().is_some_and(|limit| progress_at.elapsed() > limit) {
                return Ok("no further task has come up within --timeout");
            }
            sleep(POLL_INTERVAL).await;
            match self.look().await {
                // The managers are electing a leader.
                Err(error @ CliError::Daemon { status: 500.., .. }) => {
                    self.printer.print("waiting", error.to_string());
                }
                looked => looked?,
            }
        }
    }

    /// `--timeout`, and the longest pause that the file itself asks for.
    fn patience(&self) -> Option<Duration> {
        let pause = |spec: &Value| {
            let of = |field: &str| number(spec, &format!("/UpdateConfig/{field}"));
            of("Delay").saturating_add(of("Monitor"))
        };
        let pause = self.plan.stack.services.values().map(pause).max().unwrap_or(0);
        let timeout = Some(self.plan.args.timeout).filter(|timeout| *timeout > 0)?;
        Some(Duration::from_nanos(timeout.saturating_add(pause).unsigned_abs()))
    }

    /// Only a service's first start waits for others.
    async fn send_due(&mut self) -> CliResult<()> {
        let Plan { args, stack, present, .. } = self.plan;
        for (short, needs) in &stack.order {
            if self.sent.contains_key(short.as_str()) {
                continue;
            }
            let spec = &stack.services[short];
            let name = at(spec, "/Name");
            match self.awaited(needs).filter(|_| !present.contains_key(name)) {
                Some(others) if args.detach => {
                    eprintln!("With --detach, {name} does not wait for {others}");
                }
                Some(others) => {
                    self.printer.print(name, format!("waiting for {others}"));
                    continue;
                }
                None => {}
            }
            let resolve = Some(args.resolve_image);
            bundle::service(self.client, spec.clone(), args.with_registry_auth, resolve).await?;
            self.sent.insert(short, Standing::default());
        }
        Ok(())
    }

    /// The names of the services that are not as they are needed, if there are any.
    fn awaited(&self, needs: &[Need]) -> Option<String> {
        let is_met = |need: &Need| {
            self.sent.get(need.service.as_str()).is_some_and(|other| {
                let has_failed = matches!(other.stage, Stage::Failed | Stage::Looping);
                other.meets(need.condition) || has_failed && !need.is_required
            })
        };
        let open: Vec<&str> = needs.iter().filter(|n| !is_met(n)).map(|n| &*n.service).collect();
        (!open.is_empty()).then(|| open.join(", "))
    }

    async fn look(&mut self) -> CliResult<()> {
        let (client, label) = (self.client, [self.label.clone()]);
        // Tasks come first. Otherwise those that a rollback has just made current would be taken for
        // the deployment's.
        let mut tasks: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for task in task::find(client, "label", &label, &["_up-to-date=true".to_owned()]).await? {
            tasks.entry(at(&task, "/ServiceID").to_owned()).or_default().push(task);
        }
        let services: Vec<Value> =
            client.get(&format!("/services?{}", labelled(&label[0]))).await?;
        let services: BTreeMap<&str, &Value> = services.iter().map(|s| (name_of(s), s)).collect();
        let nodes: Vec<Value> = client.get("/nodes").await?;
        let mut has_come_up = false;
        for (short, standing) in self.sent.iter_mut().filter(|(_, one)| !one.is_settled()) {
            let name = at(&self.plan.stack.services[*short], "/Name");
            let service = services.get(name).ok_or_else(|| CliError::io(name, "it was removed"))?;
            let tasks = tasks.remove(at(service, "/ID")).unwrap_or_default();
            standing.observe(service, &tasks, &nodes, &self.earlier, Instant::now())?;
            self.printer.print(name, standing.text.clone());
            has_come_up |= matches!(standing.stage, Stage::Stable | Stage::Completed);
        }
        if has_come_up {
            self.sent.values_mut().for_each(Standing::forgive);
        }
        Ok(())
    }

    fn result(&self, end: &str) -> CliResult<()> {
        let problem = |(short, needs): &(String, Vec<Need>)| {
            let name = at(&self.plan.stack.services[short], "/Name");
            Some(match (self.sent.get(short.as_str()), self.awaited(needs)) {
                (Some(Standing { stage: Stage::Stable | Stage::Completed, .. }), _) => return None,
                (Some(Standing { text, .. }), _) => {
                    format!("\n{name}: {text}\n`shoal service explain {name}` shows the cause")
                }
                (None, Some(others)) => format!("\n{name}: not deployed, as it waits for {others}"),
                (None, None) => format!("\n{name}: not deployed"),
            })
        };
        let problems: String = self.plan.stack.order.iter().filter_map(problem).collect();
        match problems.is_empty() {
            true => Ok(()),
            false => {
                Err(CliError::usage(format!("stack {}: {end}{problems}", self.plan.args.stack)))
            }
        }
    }
}
