//! Inspection of the data plane: flows, service status, traces.
use super::{NET_CHECK_INTERVAL, Plane, firewall};
use crate::inspect::{
    BackendCounts, Ejected, EjectedPort, Names, OpenConnections, Sockets, Standing, StatusInput,
    TraceInput, backend_counts, balancer, ejected_ports, open_connections, trace_by_name,
};
use crate::tables::task_states;
use anyhow::{Context, Result, bail};
use shoal_common::boxed;
use shoal_decisions::traffic::TrafficState;
use shoal_lb::{Counters, FlowUsage, PortShares, id, model::Route};
use shoal_links::route_to;
use shoal_model::{Balancer, ControlError, ErrorKind, FlowTrace, Timestamp, TraceRequest};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::SystemTime,
};
use tokio::time::sleep;

/// A task has recovered if it accepts connections, and none has failed for this time.
const RECOVERY_NANOS: u64 = 3_000_000_000;

impl Plane {
    /// Publishes flows while there are listeners. Returns if the load balancer has no events.
    #[boxed]
    pub async fn publish_flows(self: Arc<Self>, hostname: String) {
        self.opened().await;
        let Some(mut events) = self.lb.lock().as_mut().and_then(|lb| lb.take_events()) else {
            return;
        };
        let mut seen = 0;
        loop {
            self.flows.wait_for_listener().await;
            // The names are read again when listening starts, and after each change of the table.
            let mut first = true;
            let names = || {
                let requested = self.core.read().version;
                if !std::mem::take(&mut first) && requested == seen {
                    return None;
                }
                seen = requested;
                let outside = self.outside_names();
                let desired = self.core.read();
                let table = desired.named_table();
                Some((Names::new(&table, &desired.node, &desired.local, &hostname), outside))
            };
            let refused = || self.net_status().refused_names.clone();
            if let Err(error) = self.flows.forward_events(&mut events, names, refused).await {
                tracing::warn!("cannot read flow events: {error:#}");
                sleep(NET_CHECK_INTERVAL).await;
            }
        }
    }

    /// How often this node has ejected each task, by task id. Tasks that it never ejected are left
    /// out. Fails until the node has its table.
    pub fn ejections(&self) -> Result<BTreeMap<String, Ejected>> {
        let ejections = self.with_lb(|lb| lb.ejections())?;
        if ejections.is_empty() {
            return Ok(BTreeMap::new());
        }
        let desired = self.core.read();
        if desired.generation == 0 {
            bail!("no manager has sent the node's table yet");
        }
        let states = task_states(&desired.table, &desired.node, &desired.local);
        let tasks = desired.table.services.iter().flat_map(|service| {
            let states = states.of(service);
            service.tasks.iter().map(move |task| (task, states))
        });
        let now = now();
        let counts = tasks.filter_map(|(task, states)| {
            let hash = id(&task.id);
            let ports = ejections.range((hash, 0)..=(hash, u16::MAX)).map(|(_, port)| port);
            let standing = match ports.clone().map(|port| port.until).max()? {
                _ if states.state(task) != TrafficState::Serving => Standing::Excused,
                _ if states.is_silent(task) => Standing::Excused,
                0 if ports.clone().all(|port| port.at + RECOVERY_NANOS < now) => {
                    Standing::Recovered
                }
                0 => Standing::Restored,
                until if until > now => Standing::Avoided,
                _ => Standing::Untried,
            };
            let total = ports.map(|port| port.total).sum();
            Some((task.id.clone(), Ejected { total, standing }))
        });
        Ok(counts.collect())
    }

    /// The ports at which this node has ejected all backends of a service, with the service's id.
    pub fn ejected_ports(&self) -> Result<BTreeMap<(String, u16), EjectedPort>> {
        let ejections = self.with_lb(|lb| lb.ejections())?;
        if ejections.is_empty() {
            return Ok(BTreeMap::new());
        }
        let desired = self.core.read();
        let now = now();
        let states = task_states(&desired.table, &desired.node, &desired.local);
        let ports = desired.table.services.iter().flat_map(|service| {
            let backends = states.of(service).with_state(TrafficState::Serving);
            let backends = Vec::from_iter(backends.map(|task| id(&task.id)));
            let ports = ejected_ports(&ejections, &backends, now).into_iter();
            ports.map(move |(port, ejected)| ((service.id.clone(), port), ejected))
        });
        Ok(ports.collect())
    }

    /// Why the last update failed; empty if it did not.
    pub fn last_error(&self) -> String {
        self.core.read().last_error.clone().unwrap_or_default()
    }

    /// Status of the services that this node balances.
    pub fn balancer(&self, hostname: &str) -> Result<Balancer> {
        let (counters, shares, flows): (_, PortShares, _) = self
            .with_lb(|lb| Ok((lb.counters()?, lb.shares()?, lb.flows()?)))
            .context("load balancer")?;
        let time = Timestamp::from(SystemTime::now());
        let desired = self.core.read();
        let input = StatusInput {
            table: &desired.table,
            node: &desired.node,
            local: &desired.local,
            hostname,
            counters: &counters,
            now: now(),
            shares: &shares,
            published: &flows.published,
        };
        Ok(balancer(&input, time))
    }

    /// How many tasks of each service are in each state, by these readings.
    pub fn backend_counts(&self, counters: &Counters, flows: &FlowUsage) -> BackendCounts {
        let desired = self.core.read();
        backend_counts(&StatusInput {
            table: &desired.table,
            node: &desired.node,
            local: &desired.local,
            hostname: "",
            counters,
            now: now(),
            shares: &PortShares::default(),
            published: &flows.published,
        })
    }

    /// The connections that this node's containers have open. Blocks while it enters each one's
    /// namespace. A container that ends meanwhile is left out.
    pub fn connections(&self, hostname: &str) -> Vec<OpenConnections> {
        let desired = self.core.read();
        let names = Names::new(&desired.named_table(), &desired.node, &desired.local, hostname);
        let paths = BTreeSet::from_iter(desired.local.values().map(|one| one.netns.clone()));
        drop(desired);
        let containers = paths.iter().filter_map(|path| Sockets::read(path));
        open_connections(&names, &self.outside_names(), containers)
    }

    /// Traces a connection. Reads all tables, which takes some tenths of a second when they are
    /// full.
    pub fn trace(
        &self,
        hostname: &str,
        question: &TraceRequest,
    ) -> Result<FlowTrace, ControlError> {
        let ((contents, memory, http_ports), answers) = self
            .with_lb(|lb| Ok((lb.read()?, lb.memory()?, lb.requests().ports()?)))
            .and_then(|maps| Ok((maps, self.answers()?)))
            .map_err(|error| ControlError::new(ErrorKind::Unknown, format!("{error:#}")))?;
        let desired = self.core.read();
        let table = desired.named_table();
        let input = TraceInput {
            table: &table,
            node: &desired.node,
            local: &desired.local,
            hostname,
            contents: &contents,
            http_ports,
            memory,
            now: now(),
            random: &mut |bound| rand::random_range(0..bound.max(1)),
            // The packets of a trace fit every route.
            route: &|from, to| {
                route_to(from, to).map(|(ifindex, source)| Route {
                    ifindex,
                    source,
                    mtu: usize::MAX,
                })
            },
            firewall: &|udp, ends| firewall::refusal(&desired.node, udp, ends),
        };
        let mut traced = trace_by_name(input, question, &desired.policies, &answers)
            .map_err(|why| ControlError::new(ErrorKind::InvalidArgument, why))?;
        if self.edge.xdp {
            traced.outcome.push_str(
                " (the XDP program, which sees the uplink's packets first, is not traced)",
            );
        }
        Ok(traced)
    }
}

/// Monotonic time, ns.
pub(super) fn now() -> u64 {
    u64::try_from(shoal_lb::monotonic_now().as_nanos()).unwrap_or(u64::MAX)
}
