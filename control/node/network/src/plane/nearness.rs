//! Follows round trips and loads, while a service prefers its nearest tasks. Also measures the round
//! trips from which the leader finds the cluster's sites.
use super::{NET_CHECK_INTERVAL, Plane, inspection::now};
use crate::{
    input::Input,
    nearness::{
        Here, Nearness, TaskLoad, near,
        schedule::{Candidate, ProbeSchedule},
        spill_reason, steadied,
    },
};
use anyhow::{Result, ensure};
use rand::seq::SliceRandom;
use shoal_common::{boxed, tick};
use shoal_lb::id;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// Pause between two looks for nodes to measure.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a failure at an unpublished port counts. One connection to a port that no task uses must
/// not end the preference for good.
const FAILURE_NANOS: u64 = 10_000_000_000;

impl Plane {
    /// Never returns.
    #[boxed]
    pub async fn follow_nearness(self: Arc<Self>) {
        tokio::join!(self.keep_nearness_current(), self.probe_avoided_nodes());
    }

    /// Measures the round trips to the nodes with these ids. Those that do not respond are left out.
    ///
    /// # Errors
    /// If none of them is a peer yet, or if this node is too busy to measure.
    #[boxed]
    pub async fn measure_round_trips(
        &self,
        nodes: &[String],
    ) -> Result<BTreeMap<String, Duration>> {
        let mut by_key = BTreeMap::new();
        if let Some(input) = &self.core.read().applied {
            let peers = nodes.iter().filter_map(|node| input.table.peers.get(node));
            by_key.extend(peers.map(|peer| (peer.public_key.clone(), peer.node_id.clone())));
        }
        ensure!(!by_key.is_empty(), "the nodes are not in this node's table yet");
        let start = Instant::now();
        let keys = by_key.keys().cloned().collect();
        let status = self.net.connect().await?.probe_paths_to(keys).await?;
        ensure!(!status.overloaded, "this node is overloaded");
        let round_trips = status.peers.iter().filter_map(|peer| {
            let node = by_key.get(&peer.public_key)?;
            let is_new = !peer.pending && peer.measured? <= start.elapsed().as_secs_f64();
            let round_trip = Duration::try_from_secs_f64(peer.min_round_trip?).ok()?;
            is_new.then(|| (node.clone(), round_trip))
        });
        Ok(round_trips.collect())
    }

    async fn keep_nearness_current(&self) {
        let mut updates = self.core.completed();
        loop {
            if let Some(input) = self.input_with_near_services() {
                match self.spilling(&input) {
                    Ok(spilling) => self
                        .set_nearness(Nearness { round_trips: self.round_trips(&input), spilling }),
                    Err(error) => tracing::debug!(%error, "cannot read the load of near tasks"),
                }
            } else {
                self.set_nearness(Nearness::default());
                // The plane itself holds the sender.
                let _ = updates.changed().await;
            }
            tick(NET_CHECK_INTERVAL).await;
        }
    }

    async fn probe_avoided_nodes(&self) {
        let mut schedule = ProbeSchedule::new(Instant::now());
        loop {
            tick(PROBE_INTERVAL).await;
            let Some(input) = self.input_with_near_services() else { continue };
            if self.net_status().overloaded {
                tracing::debug!("round trips are not measured while this node is overloaded");
                continue;
            }
            let batch = schedule.poll_batch(candidates(&input), Instant::now());
            if !batch.is_empty()
                && let Err(error) = self.measure_paths(batch).await
            {
                tracing::debug!(%error, "cannot measure the round trips to other nodes");
            }
        }
    }

    fn input_with_near_services(&self) -> Option<Input> {
        let input = self.core.read().applied.clone()?;
        let has_any = input.table.services.iter().any(|one| one.options.near_limit.is_some());
        has_any.then_some(input)
    }

    fn set_nearness(&self, nearness: Nearness) {
        self.core.change(|state| state.handle_nearness(nearness));
    }

    fn round_trips(&self, input: &Input) -> BTreeMap<String, Duration> {
        let status = self.net_status();
        let measured = status.peers.iter().filter_map(|peer| {
            Some((
                peer.public_key.as_str(),
                Duration::try_from_secs_f64(peer.min_round_trip?).ok()?,
            ))
        });
        let measured: BTreeMap<&str, Duration> = measured.collect();
        let steady = input.table.peers.iter().filter_map(|peer| {
            let stored = input.node.nearness.round_trips.get(&peer.node_id).copied();
            let time = steadied(stored, measured.get(peer.public_key.as_str()).copied())?;
            Some((peer.node_id.clone(), time))
        });
        steady.collect()
    }

    fn spilling(&self, input: &Input) -> Result<BTreeSet<String>> {
        let table = input.balanced();
        let ejections = self.with_lb(|lb| lb.ejections())?;
        let here = Here::new(&table, &input.node, &input.local);
        let mut spilling = BTreeSet::new();
        for service in &table.services {
            let Some(limit) = service.options.near_limit else { continue };
            let mut loads: Vec<TaskLoad> = Vec::new();
            for task in near(service, &here) {
                let mut failing = BTreeSet::new();
                for ((_, port), ejection) in ejections.range((id(&task), 0)..=(id(&task), u16::MAX))
                {
                    let is_recent = now() < ejection.until + FAILURE_NANOS;
                    let is_published = service.all_ports().any(|one| one.target == *port);
                    if ejection.until != 0 && (is_recent || is_published) {
                        failing.insert(*port);
                    }
                }
                let open = self.with_lb(|lb| Ok(lb.open_connections(&task)))?;
                loads.push(TaskLoad { open, failing });
            }
            let was_spilling = input.node.nearness.spilling.contains(&service.id);
            let Some(reason) = spill_reason(&loads, limit, was_spilling) else { continue };
            if !was_spilling {
                tracing::info!(
                    service = service.name,
                    ?reason,
                    "connections spill over to far tasks"
                );
            }
            spilling.insert(service.id.clone());
        }
        Ok(spilling)
    }
}

/// In random order, so that the nodes do not all measure the same peers at once.
fn candidates(input: &Input) -> Vec<Candidate> {
    let services =
        input.table.services.iter().filter(|service| service.options.near_limit.is_some());
    let tasks = services.flat_map(|service| &service.tasks);
    let nodes: BTreeSet<&str> = tasks.map(|task| task.node_id.as_str()).collect();
    let peers = input.table.peers.iter().filter(|peer| nodes.contains(peer.node_id.as_str()));
    let mut candidates = Vec::from_iter(peers.map(|peer| Candidate {
        public_key: peer.public_key.clone(),
        is_measured: input.node.nearness.round_trips.contains_key(&peer.node_id),
    }));
    candidates.shuffle(&mut rand::rng());
    candidates
}
