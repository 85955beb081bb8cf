//! The one task that executes the commands of the node's state.
use super::{
    NET_CHECK_INTERVAL, Plane,
    host_events::{Change, HostEvents},
};
use crate::{
    change_log::ChangeLog,
    incremental::{Index, Part},
    input::Input,
    state::{Command, NodeState, Outcome, Step, Update},
};
use anyhow::{Context as _, Result};
use shoal_common::{boxed, next_tick};
use std::{collections::BTreeSet, future::pending, sync::Arc};
use tokio::{
    task::block_in_place,
    time::{Instant, sleep, sleep_until},
};

const POLICIES: &str = "policies of services";
const CLIENTS: &str = "lists of clients";
/// A mesh proxy that does not work is tried again once in this many ticks.
const MESH_RETRY_EVERY: u64 = 5;

/// What only the executing task needs.
struct Executor<'a> {
    plane: &'a Plane,
    index: Index,
    /// What the present update changes. `None`: all tables are written whole.
    part: Option<Part>,
    change_log: ChangeLog,
    /// Indexes of the veths that have got a route to the proxies.
    routed_veths: BTreeSet<u32>,
    /// Whether `shoal net` had a newer table than the last update.
    is_behind: bool,
    ticks: u64,
}

impl Plane {
    /// Keeps the kernel and the helper processes as the node's state wants them. Never returns.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        let pins = loop {
            let opened =
                self.open().and_then(|()| self.with_lb(|lb| Ok(lb.pin_directory().to_owned())));
            let error = match opened {
                Ok(pins) => break pins,
                Err(error) => format!("{error:#}"),
            };
            if self.errors.is_new("programs", &error) {
                tracing::error!(
                    "cannot load the load balancer's BPF programs; trying again: {error}"
                );
            }
            self.core.change(|state| state.handle_open_error(error));
            sleep(NET_CHECK_INTERVAL).await;
        };
        let mut requested = self.core.requested();
        let mut host = HostEvents::subscribe([pins, self.paths.endpoints.clone()]);
        let mut executor = Executor::new(&self);
        let mut tick = next_tick(NET_CHECK_INTERVAL);
        let mut notice: Option<Change> = None;
        loop {
            requested.mark_unchanged();
            let began = Instant::now();
            let has_worked = executor.run_round().await;
            if notice.is_some() && has_worked {
                host.pause_after(began.elapsed());
            }
            // The rules are back by now, which the probes need.
            if matches!(notice.take(), Some(Change::Firewall)) {
                self.forget_probes();
            }
            let due = self.core.read().poll_timeout(Instant::now().into_std());
            tokio::select! {
                _ = requested.changed() => {}
                () = wait_until(due.map(Instant::from_std)) => {}
                change = host.changed() => self.take_notice(notice.insert(change)),
                () = sleep_until(tick) => {
                    tick = next_tick(NET_CHECK_INTERVAL);
                    executor.tick(&mut host).await;
                }
            }
        }
    }
}

async fn wait_until(due: Option<Instant>) {
    match due {
        // A timer would round up to the next millisecond.
        Some(due) if due <= Instant::now() => {}
        Some(due) => sleep_until(due).await,
        None => pending().await,
    }
}

impl<'a> Executor<'a> {
    fn new(plane: &'a Plane) -> Executor<'a> {
        plane.core.change(NodeState::handle_new_executor);
        Executor {
            plane,
            index: Index::default(),
            part: None,
            change_log: ChangeLog::default(),
            routed_veths: BTreeSet::new(),
            is_behind: false,
            ticks: 0,
        }
    }

    async fn tick(&mut self, host: &mut HostEvents) {
        let plane = self.plane;
        plane.check_net().await;
        let unnoticed = host.poll_unnoticed();
        plane.core.change(|state| {
            state.handle_tick(Instant::now().into_std());
            unnoticed.into_iter().for_each(|depth| state.handle_notice(depth));
        });
        self.ticks += 1;
        if self.ticks.is_multiple_of(MESH_RETRY_EVERY) && plane.requests_error().is_some() {
            plane.balance_requests(None).await;
        }
        plane.bans.remove_ended();
        self.change_log.handle_tick(|task| plane.lb.lock().as_ref()?.connections_to(task));
        plane.confirm_next_hops().await;
    }

    /// Returns whether there was any command.
    async fn run_round(&mut self) -> bool {
        let core = &self.plane.core;
        core.change(|state| state.handle_timeout(Instant::now().into_std()));
        let mut has_worked = false;
        while let Some(command) = core.change(NodeState::poll_command) {
            has_worked = true;
            let outcome = self.execute(&command).await;
            let outcome = outcome.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")));
            core.change(|state| state.handle_outcome(command, outcome, Instant::now().into_std()));
        }
        if has_worked {
            self.part = None;
            core.publish_cut_off();
            let error = core.read().last_error.clone();
            match error {
                Some(error) if !self.plane.errors.is_new("update", &error) => {}
                // The last process may have ended before it saved its table.
                Some(error) if std::mem::take(&mut self.is_behind) => {
                    tracing::warn!("the data plane waits for the leader's table: {error}");
                }
                Some(error) => {
                    tracing::error!("cannot update the data plane; trying again: {error}")
                }
                None => self.plane.errors.clear("update"),
            }
        }
        has_worked
    }

    async fn execute(&mut self, command: &Command) -> Result<Outcome> {
        let plane = self.plane;
        match command {
            Command::Read(depth) => return Ok(Outcome::Read(Box::new(plane.read(*depth).await?))),
            Command::Restore { object, flaw, is_repair } => {
                return plane.restore(object, *flaw, *is_repair).await;
            }
            Command::Remove(object) => plane.remove_object(object).await?,
            Command::AttachXdp { uplink, address } => plane.attach_xdp(uplink, *address)?,
            Command::SetMtu { container, mtu } => {
                plane.set_mtu(container, *mtu).await.inspect_err(|error| {
                    tracing::warn!(
                        task = container,
                        mtu,
                        "cannot change the MTU of a container's interface; trying again: {error:#}"
                    );
                })?;
            }
            Command::WriteRecord { container } => {
                plane.write_record(container).inspect_err(|error| {
                    tracing::warn!(task = container, "a container's record is outdated: {error:#}");
                })?;
            }
            Command::ReadPolicies => {
                let in_force =
                    plane.with_lb(|lb| lb.destinations().policies()).context(POLICIES)?;
                return Ok(Outcome::Policies(in_force));
            }
            Command::Apply(step, update) => self.apply(*step, update).await?,
        }
        Ok(Outcome::Done)
    }

    async fn apply(&mut self, step: Step, update: &Update) -> Result<()> {
        let plane = self.plane;
        let Update { next, last, clients, policies, .. } = update;
        let egress = &policies.kernel;
        let of_tasks = self.part.as_ref().filter(|part| part.is_of_tasks);
        match step {
            Step::FindPart => {
                plane.report_closed_prefixes(policies);
                let has_conflict = plane.with_lb(|lb| Ok(lb.has_conflict()))?;
                let last = last.as_ref().filter(|_| !has_conflict);
                self.part = block_in_place(|| Part::between(last?, next, &mut self.index));
            }
            Step::LoosenEgress => {
                plane.with_lb(|lb| lb.destinations().loosen(egress)).context(POLICIES)?
            }
            Step::Net => {
                self.is_behind = next.generation < plane.net_status().generation;
                update_net(plane, next, of_tasks).await.context("shoal net")?;
            }
            Step::EnforceEgress => {
                block_in_place(|| plane.enforce_egress(egress)).context(POLICIES)?;
            }
            Step::Plain => plane.update_plain(next).context("trusted subnets")?,
            Step::AddClientRules => {
                plane.with_lb(|lb| lb.add_client_rules(clients)).context(CLIENTS)?
            }
            Step::Balance => block_in_place(|| self.balance(next)).context("load balancer")?,
            Step::RetainEgress => {
                plane.with_lb(|lb| lb.destinations().retain(egress)).context(POLICIES)?
            }
            Step::RetainClientRules => {
                plane.with_lb(|lb| lb.retain_client_rules(clients)).context(CLIENTS)?
            }
            Step::RouteToProxies => {
                plane.route_to_proxies(&mut self.routed_veths).await;
                plane.address_routed_containers().await;
            }
            Step::IngressProxy => plane.give_backends(of_tasks).await,
            Step::MeshProxy => plane.balance_requests(of_tasks).await,
            Step::CloseSockets => block_in_place(|| plane.close_sockets(next.generation)),
        }
        Ok(())
    }

    /// Writes the load balancer's maps.
    fn balance(&mut self, next: &Input) -> Result<()> {
        let part = self.part.as_ref();
        let whole = self.plane.with_lb(|lb| {
            if let Some(Part { lb: [before, after], .. }) = part
                && lb.apply_incremental(before, after)?.is_some()
            {
                return Ok(None);
            }
            let whole = next.whole_lb_table();
            lb.apply(&whole)?;
            Ok(Some(whole))
        })?;
        if ChangeLog::is_enabled() {
            if let Some(Part { before, after, lb: [old, new], .. }) = part {
                self.change_log.handle_update(before, old, after, new);
            } else if let Some(new) = &whole {
                let before = self.plane.core.read().applied.clone().unwrap_or_default();
                self.change_log.handle_update(&before, &before.lb_table(), next, new);
            }
        }
        // Only now the ended tasks cannot be chosen again.
        self.plane.ended.send_modify(|ended| {
            match part {
                Some(part) => part.before.ended().for_each(|task| _ = ended.remove(task)),
                None => ended.clear(),
            }
            ended.extend(part.map_or(next, |part| &part.after).ended().cloned());
        });
        Ok(())
    }
}

async fn update_net(plane: &Plane, next: &Input, part: Option<&Part>) -> Result<()> {
    if let Some(Part { before, after, .. }) = part
        && plane.net.apply_part(before.net_table(), after.net_table()).await?
    {
        return Ok(());
    }
    Ok(plane.net.apply(block_in_place(|| next.net_table())).await?)
}
