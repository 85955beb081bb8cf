//! Collects this node's open and recent connections from what the kernel keeps anyway: the
//! containers' sockets, the connection table and the records of watched services.
use super::{Plane, inspection::now};
use crate::{
    cuts::records::{
        Call, Destination, MemberId, NodeRecords, Open, Port, Recorder, Source, TCP, Target, UDP,
    },
    inspect::{is_accepted, observation},
    tables::{BRIDGE, Endpoints, addresses},
};
use anyhow::Result;
use shoal_lb::{AnswerKey, AnsweredName, FlowKind, TrackedFlow};
use shoal_links::{Connected, LinksError, NetNs, Transport, listeners, visit_recent_sockets};
use shoal_model::NodeTable;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

impl Plane {
    /// `watched` has ids of services. Blocks while it enters each container's namespace.
    pub fn connection_records(&self, watched: &[&str]) -> Result<NodeRecords> {
        let desired = self.core.read();
        let table = desired.named_table();
        let local = desired.local.clone();
        drop(desired);
        let mut collector = Collector::new(&table, &local);
        let datagram_vips = self.with_lb(|lb| lb.datagram_vips())?;
        for (id, endpoint) in local.iter().filter(|(_, endpoint)| endpoint.serving) {
            let own = collector.tasks[&MemberId::of(id)];
            let read = || collector.add_sockets(own, &datagram_vips);
            match NetNs::open(&endpoint.netns).and_then(|netns| netns.run_in(read)) {
                Ok(result) => result?,
                Err(error) => {
                    tracing::debug!(task = id, %error, "an ended container has no sockets")
                }
            }
        }
        let answers = self.answers()?;
        collector.add_names(&answers);
        for service in watched.iter().copied().map(MemberId::of) {
            let Some(seen) = self.with_lb(|lb| lb.seen(service.0))? else { continue };
            let own = answers.iter().filter(|(key, _)| key.service == service.0);
            let own = own.map(|(key, answer)| (*key, answer.clone())).collect();
            collector
                .recorder
                .add_watch(service, observation(&seen, &own, &BTreeMap::new(), now()));
        }
        for flow in self.with_lb(|lb| lb.tracked_flows())? {
            collector.add_flow(flow);
        }
        let on_bridge = local.iter().filter_map(|(id, endpoint)| {
            let container = endpoint.container.as_ref()?;
            let is_on_bridge = container.networks.iter().any(|network| network.name == BRIDGE);
            is_on_bridge.then(|| (MemberId::of(id), container.name.clone()))
        });
        Ok(NodeRecords { on_bridge: on_bridge.collect(), ..collector.recorder.finish() })
    }
}

#[derive(Default)]
struct Collector {
    /// The services and containers behind VIPs and endpoints.
    owners: BTreeMap<IpAddr, MemberId>,
    /// The service of each local task. A task that the table lacks stands for itself.
    tasks: BTreeMap<MemberId, MemberId>,
    /// The hostnames that each service has resolved, by address.
    names: BTreeMap<MemberId, BTreeMap<IpAddr, BTreeSet<String>>>,
    recorder: Recorder,
}

impl Collector {
    fn new(table: &NodeTable, local: &Endpoints) -> Collector {
        let mut collector = Collector::default();
        for (id, endpoint) in local {
            let id = MemberId::of(id);
            collector.tasks.insert(id, id);
            let own = endpoint.networks.iter().flat_map(addresses);
            collector.owners.extend(own.map(|address| (address, id)));
        }
        for service in &table.services {
            let id = MemberId::of(&service.id);
            let of_tasks = service.tasks.iter().flat_map(|task| &task.networks);
            let all = service.all_vips().chain(of_tasks);
            collector.owners.extend(all.flat_map(addresses).map(|address| (address, id)));
            let here = service.tasks.iter().filter(|task| local.contains_key(&task.id));
            collector.tasks.extend(here.map(|task| (MemberId::of(&task.id), id)));
        }
        collector
    }

    fn add_names(&mut self, answers: &BTreeMap<AnswerKey, AnsweredName>) {
        for (key, answer) in answers {
            let of_service = self.names.entry(MemberId(key.service)).or_default();
            of_service.entry(key.address.into()).or_default().insert(answer.name.clone());
        }
    }

    /// Adds the calls within the cluster. Must run in the container's namespace.
    fn add_sockets(
        &mut self,
        own: MemberId,
        datagram_vips: &BTreeMap<u64, Vec<SocketAddr>>,
    ) -> Result<(), LinksError> {
        let listening = listeners()?.iter().map(|listener| listener.at.port()).collect();
        visit_recent_sockets(|socket| {
            let Connected { transport, local, peer } = socket.ends;
            for vip in datagram_vips.get(&socket.cookie).into_iter().flatten() {
                self.add_inside(own, *vip, UDP, Open::default());
            }
            // No policy keeps a task from itself.
            if local.ip() == peer.ip() {
                return;
            }
            let protocol = if transport == Transport::Tcp { TCP } else { UDP };
            let count = u64::from(socket.is_open);
            if !is_accepted(&listening, local.port(), peer.port()) {
                self.add_inside(own, peer, protocol, Open { at_caller: count, at_server: 0 });
            } else if let Some(&caller) = self.owners.get(&peer.ip()) {
                self.add_inside(caller, local, protocol, Open { at_caller: 0, at_server: count });
            }
        })
    }

    fn add_inside(&mut self, caller: MemberId, to: SocketAddr, protocol: u8, open: Open) {
        if let Some(server) = self.owners.get(&to.ip()) {
            let port = Port::new(to.port(), protocol);
            let call = Call { from: Source::Member(caller), to: Target::Member(*server), port };
            self.recorder.add(call, open);
        }
    }

    fn add_flow(&mut self, flow: TrackedFlow) {
        let address = flow.destination.ip();
        let port = Port::new(flow.destination.port(), flow.protocol);
        let open = Open { at_caller: u64::from(flow.is_open), at_server: 0 };
        let published = |from| Call { from, to: Target::Published(address), port };
        match flow.kind {
            // A connection that nobody has closed stays in the table for days after its task.
            FlowKind::Published { task } => {
                if !flow.is_open || self.tasks.contains_key(&MemberId(task)) {
                    self.recorder.add(published(Source::Client(flow.source)), open);
                }
            }
            FlowKind::FromHost => self.recorder.add(published(Source::Host), open),
            // The server's sockets count the open ones.
            FlowKind::Vip => {
                if let Some(&caller) = self.owners.get(&flow.source) {
                    self.add_inside(caller, flow.destination, flow.protocol, Open::default());
                }
            }
            FlowKind::Outbound { task, own_host } => {
                let Some(&caller) = self.tasks.get(&MemberId(task)) else { return };
                let destination = if let Some(client) = own_host {
                    self.recorder.add(published(Source::Client(client)), open);
                    Destination::OwnHost(address)
                } else {
                    let names = self.names.get(&caller).and_then(|names| names.get(&address));
                    Destination::Address(address, names.into_iter().flatten().cloned().collect())
                };
                let to = Target::Outside(destination);
                self.recorder.add(Call { from: Source::Member(caller), to, port }, open);
            }
        }
    }
}
