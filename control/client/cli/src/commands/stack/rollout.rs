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
    error::{CliError, CliResult},
    text::{at, number},
};
use serde_json::Value;
use shoal_stackfile::{Condition, Need};
use std::{
    collections::{BTreeMap, BTreeSet},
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
    let (sent, given_up) = Default::default();
    let mut rollout = Rollout { client, plan, label, earlier, printer, sent, given_up };
    let end = tokio::select! {
        end = rollout.watch() => end?,
        _ = ctrl_c() => "the wait was interrupted, but changes that have started will continue",
    };
    if rollout.may_detach() { Ok(()) } else { rollout.result(end) }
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
    /// Those that have not come up within the time limit.
    given_up: BTreeSet<&'a str>,
}

impl Rollout<'_> {
    /// Goes on until nothing more is to be expected. Returns why, in case that the stack is not whole.
    async fn watch(&mut self) -> CliResult<&'static str> {
        let (mut best, mut progress_at) = (0, Instant::now());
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

    /// The cluster knows nothing of `depends_on`, so this program has to stay until all is sent.
    fn may_detach(&self) -> bool {
        self.plan.args.detach && self.sent.len() == self.plan.stack.order.len()
    }

    async fn send_due(&mut self) -> CliResult<()> {
        let Plan { args, stack, .. } = self.plan;
        for (short, needs) in &stack.order {
            if self.sent.contains_key(short.as_str()) {
                continue;
            }
            let spec = &stack.services[short];
            let name = at(spec, "/Name");
            if let Some(others) = self.awaited(needs) {
                self.printer.print(name, format!("waiting for {others}"));
                continue;
            }
            if self.plan.leaves_alone(name) {
                println!("Service {name} is up to date");
            } else {
                let (with_login, resolve) = (args.with_registry_auth, self.plan.resolve(spec));
                let unsent = stack
                    .services
                    .iter()
                    .filter(|(other, _)| !self.sent.contains_key(other.as_str()));
                let pending = Vec::from_iter(unsent.map(|(_, other)| at(other, "/Name")));
                bundle::service(self.client, spec.clone(), &pending, with_login, resolve).await?;
            }
            self.sent.insert(short, Standing::new(stack.has_to_end(short)));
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
        let own = self.plan.stack.order.iter().filter(|(name, _)| name == short);
        own.flat_map(|(_, needs)| needs).any(|need| {
            need.condition == Condition::Created && self.hopeless().contains(&*need.service)
        })
    }

    fn holds(&self, need: &Need) -> bool {
        self.sent.get(&*need.service).is_some_and(|other| other.meets(need.condition))
    }

    /// The services that have failed, and those that wait for them in vain.
    fn hopeless(&self) -> BTreeSet<&str> {
        let mut all: BTreeSet<&str> = self.given_up.clone();
        for (short, needs) in &self.plan.stack.order {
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
