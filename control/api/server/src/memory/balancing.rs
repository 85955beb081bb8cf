//! A load balancer with a fixed state and fixed flows.
use super::{MemorySwarm, now};
use crate::Balancing;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use shoal_common::boxed;
use shoal_model::{
    BackendState, BalancedPort, BalancedService, BalancedTask, BalancedTraffic, BalancedVip,
    Balancer, BanOutcome, BanRequest, ControlError, Flow, FlowEnd, FlowLine, FlowTrace, ListedBan,
    PublishedPort, Timestamp, TraceRequest, TraceStage, Verdict,
};
use shoal_network::{NodeRecords, OpenConnections, PortBinding};
use shoal_policy::Observation;
use std::{collections::BTreeMap, sync::Arc};

#[boxed]
impl Balancing for MemorySwarm {
    fn bans(&self) -> Vec<ListedBan> {
        self.inner().state.bans.list().listed(true, now()).collect()
    }

    async fn change_bans(&self, request: BanRequest) -> Result<BanOutcome, ControlError> {
        let bans = &mut self.inner().state.bans;
        let (change, outcome) = bans.list().decide(&request, ("alpha", false), now())?;
        bans.apply(&change, now());
        Ok(BanOutcome { cluster: true, ..outcome })
    }

    fn flows(&self, _one_in: u32) -> Result<BoxStream<'static, Arc<FlowLine>>, ControlError> {
        let end = |service: &str, port| FlowEnd {
            address: Some([10, 0, 1, 2].into()),
            port,
            service: Some(service.to_owned()),
            ..FlowEnd::default()
        };
        let flow = |verdict, destination, reason: Option<&str>| {
            FlowLine::Flow(Box::new(Flow {
                time_nano: Timestamp(1_700_000_000_123_456_789),
                verdict,
                reason: reason.map(str::to_owned),
                hook: "socket".to_owned(),
                exit: None,
                protocol: "tcp".to_owned(),
                source: FlowEnd { task: Some("probe.1.abc".to_owned()), ..end("probe", 0) },
                destination,
                backend: None,
            }))
        };
        let lines = [
            flow(Verdict::Forwarded, end("web", 80), None),
            FlowLine::Lost { lost: 3 },
            flow(Verdict::Refused, end("db", 5432), Some("no_backend")),
        ];
        Ok(stream::iter(lines.map(Arc::new)).boxed())
    }

    fn connections(&self) -> Vec<OpenConnections> {
        Vec::new()
    }

    fn connection_records(&self, _: &[&str]) -> Result<NodeRecords, ControlError> {
        Ok(NodeRecords::default())
    }

    fn observation(&self, _: &str) -> Result<Observation, ControlError> {
        Ok(Observation::default())
    }

    fn balancer(&self) -> Result<Balancer, ControlError> {
        let task = |number: u8, state| BalancedTask {
            id: format!("task{number}"),
            name: format!("web.{number}.task{number}"),
            node: "alpha".to_owned(),
            addresses: vec![[10, 0, 1, 2 + number].into()],
            state,
            connections: 100,
            active: 2,
            traffic: Some(BalancedTraffic { received_bytes: 2_000, ..BalancedTraffic::default() }),
            handshake_seconds: Some(0.000_25),
            ..BalancedTask::default()
        };
        let tasks = vec![task(1, BackendState::Serving), task(2, BackendState::Draining)];
        let service = BalancedService {
            id: "webid".to_owned(),
            name: "web".to_owned(),
            algorithm: "p2c".to_owned(),
            options: BTreeMap::new(),
            virtual_ips: vec![BalancedVip {
                network: "app".to_owned(),
                address: [10, 0, 1, 2].into(),
            }],
            ports: vec![BalancedPort {
                addresses: Vec::new(),
                protocol: "tcp".to_owned(),
                published: 8080,
                target: 80,
                shares: BTreeMap::from([("web.1.task1".to_owned(), 1.0)]),
            }],
            backends: tasks,
        };
        Ok(Balancer {
            time_nano: now(),
            node: "alpha".to_owned(),
            services: vec![service],
            drops: BTreeMap::from([("other_network".to_owned(), 4), ("no_flow".to_owned(), 0)]),
        })
    }

    fn host_ports(&self, task: &str) -> Vec<PortBinding> {
        let inner = self.inner();
        let task = inner.state.tasks.get(task);
        let container = task.and_then(|task| task.status.container.as_ref());
        let binding = |&PublishedPort { protocol, published, target }: &PublishedPort| {
            PortBinding { protocol, published, target, host_ip: None }
        };
        container.into_iter().flat_map(|container| &container.ports).map(binding).collect()
    }

    fn trace(&self, question: &TraceRequest) -> Result<FlowTrace, ControlError> {
        let end = |name: &str, host: u8| FlowEnd {
            address: Some([10, 0, 1, host].into()),
            service: Some(name.to_owned()),
            ..FlowEnd::default()
        };
        Ok(FlowTrace {
            node: "alpha".to_owned(),
            protocol: question.protocol.to_string(),
            source: end(&question.from, 4),
            destination: end(&question.to, 2),
            frontend: None,
            stages: vec![TraceStage {
                program: "vip_connect4".to_owned(),
                given: "connect() to 10.0.1.2:80".to_owned(),
                steps: vec!["10.0.1.2 is the VIP of service web, on network app".to_owned()],
            }],
            outcome: "web.1.task1 has it".to_owned(),
        })
    }
}
