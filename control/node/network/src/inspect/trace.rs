//! Traces a connection: runs the model of the eBPF programs on the present content of this node's
//! maps, with names instead of ids. Pure; changes no map.
mod by_name;
mod frontend;

pub(crate) use by_name::trace_by_name;

use crate::{
    inspect::Names,
    ports::{answers_at, on_node},
    tables::{Endpoints, LocalEndpoint, NodeLinks},
};
use ipnetwork::IpNetwork;
use shoal_labels::HTTP_PORTS;
use shoal_lb::{
    Contents, HttpPorts,
    model::{
        Arrival, Call, Memory, Names as ModelNames, Operation, Packet, Probe, Program, Route,
        RunContext, Socket, Trace, Verdict, call, handle, is_group_address,
    },
};
use shoal_model::{
    FlowTrace, NetAddresses, NodeTable, TableNetwork, TableService, TableTask, TraceProtocol,
    TraceRequest, TraceStage,
};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Default source port: the first ephemeral port of Linux.
const CLIENT_PORT: u16 = 32_768;
/// Most programs that one packet passes on a node: the host's, the uplink's, and as many for an
/// answer.
const MAX_PROGRAMS: usize = 4;
const ETHERNET: usize = 14;

/// Tables and maps of the node.
pub(crate) struct TraceInput<'a> {
    pub(crate) table: &'a NodeTable,
    pub(crate) node: &'a NodeLinks,
    pub(crate) local: &'a Endpoints,
    pub(crate) hostname: &'a str,
    pub(crate) contents: &'a Contents,
    /// The ports whose connections go to the node's proxy.
    pub(crate) http_ports: HttpPorts,
    pub(crate) memory: Memory,
    /// Monotonic time, ns.
    pub(crate) now: u64,
    /// Returns a random number below its argument, which is not zero.
    pub(crate) random: &'a mut dyn FnMut(u32) -> u32,
    /// Returns the host's route to an address.
    pub(crate) route: &'a dyn Fn(IpAddr, IpAddr) -> Option<Route>,
    /// Takes whether a flow is UDP, and its ends. If the host's firewall refuses it, returns the command
    /// that opens the port.
    pub(crate) firewall: &'a dyn Fn(bool, [SocketAddr; 2]) -> Option<String>,
}

/// An end of the connection, as the user named it.
enum Endpoint<'a> {
    Address(IpAddr),
    Service(&'a TableService),
    Task(&'a TableTask),
}

/// Where a connection begins.
enum Origin<'a> {
    /// A local container.
    Container(&'a LocalEndpoint),
    /// A container on another node, through the tunnel.
    Overlay,
    /// A process of the host.
    Host,
    /// A client outside the cluster.
    Outside,
}

/// Traces a connection through this node's programs.
fn trace(input: TraceInput<'_>, question: &TraceRequest) -> Result<FlowTrace, String> {
    let TraceInput { table, node, local, .. } = input;
    let (from, source_port) = resolve(table, &question.from)?;
    let (to, port) = resolve(table, &question.to)?;
    let task = match from {
        Endpoint::Task(task) => Some(task),
        Endpoint::Service(service) => Some(some_task(service, local)?),
        Endpoint::Address(address) => task_at(table, address),
    };
    let origin = match (task.map(|task| local.get(&task.id)), &from) {
        (Some(Some(endpoint)), _) => Origin::Container(endpoint),
        (Some(None), _) => Origin::Overlay,
        (None, Endpoint::Address(a)) if a.is_loopback() || node.addresses.contains(a) => {
            Origin::Host
        }
        (None, _) => Origin::Outside,
    };
    if let (Origin::Overlay, Endpoint::Service(service), Some(task)) = (&origin, &to, task)
        && !service.vips.is_empty()
        && service.options.group().is_none()
    {
        // Its packets come here with the address of a task.
        let peer = table.peers.iter().find(|peer| peer.node_id == task.node_id);
        let node = peer.map_or("another node", |peer| peer.hostname.as_str());
        return Err(format!(
            "{} runs on {node}, which chooses a task of {} for it: ask the daemon there",
            task.name, service.name
        ));
    }
    let icmp = question.protocol == TraceProtocol::Icmp;
    let (targets, port) = match (&to, task) {
        (Endpoint::Address(address), _) => (vec![*address], port),
        (Endpoint::Task(task), _) => (task.networks.iter().flat_map(addresses).collect(), port),
        (Endpoint::Service(service), Some(_)) => (service_addresses(service), port),
        (Endpoint::Service(service), None) => {
            published(service, node, &origin, question.protocol, port)?
        }
    };
    let port = match port {
        Some(port) => port,
        None if icmp => 0,
        None => return Err(format!("{0} needs a port, as in {0}:80", question.to)),
    };
    let (source, target) = match (&from, task) {
        (Endpoint::Address(address), _) => (*address, same_family(&targets, *address)?),
        (_, Some(task)) => ends(table, &task.networks, &targets)?,
        (_, None) => return Err(format!("{} has no address", question.from)),
    };
    let ends = [
        SocketAddr::new(source, if icmp { 0 } else { source_port.unwrap_or(CLIENT_PORT) }),
        SocketAddr::new(target, port),
    ];
    let names = Names::new(table, node, local, input.hostname);
    let mut tracer = Tracer {
        answer: FlowTrace {
            node: input.hostname.to_owned(),
            protocol: question.protocol.to_string(),
            source: names.end(ends[0]),
            destination: names.end(ends[1]),
            frontend: frontend::rules(&input, question.protocol, ends[1]),
            ..FlowTrace::default()
        },
        model_names: model_names(table),
        names,
        input,
    };
    let is_together = |network: &TableNetwork| {
        let subnets = [Some(network.subnet.into()), network.subnet6.map(IpNetwork::V6)];
        subnets.iter().flatten().any(|subnet| subnet.contains(source) && subnet.contains(target))
    };
    let is_named = matches!(origin, Origin::Container(_)) && !matches!(to, Endpoint::Address(_));
    tracer.follow(origin, ends, question);
    if is_named && !table.networks.iter().any(is_together) {
        let outcome = &mut tracer.answer.outcome;
        *outcome = format!("they share no network, so it never reaches {}; {outcome}", question.to);
    }
    Ok(tracer.answer)
}

/// A trace in progress.
struct Tracer<'a> {
    input: TraceInput<'a>,
    names: Names,
    /// Names for the model's descriptions.
    model_names: ModelNames,
    answer: FlowTrace,
}

impl Tracer<'_> {
    fn follow(
        &mut self,
        origin: Origin<'_>,
        [source, mut target]: [SocketAddr; 2],
        question: &TraceRequest,
    ) {
        let config = self.input.contents.config;
        let mut socket = None;
        let (program, ifindex) = match origin {
            Origin::Container(endpoint) => {
                if question.protocol != TraceProtocol::Icmp && !question.established {
                    let protocol = if question.protocol == TraceProtocol::Tcp { 6 } else { 17 };
                    let netns_cookie = endpoint.netns_cookie;
                    let mut caller = Socket { protocol, netns_cookie, ..Socket::default() };
                    if protocol == 6 && self.input.http_ports.contains_key(&target) {
                        return self.proxied(target);
                    }
                    match self.connect(&mut caller, target) {
                        Some(address) => target.set_ip(address),
                        None => return self.end("the call fails at once; no packet is sent"),
                    }
                    socket = caller.record;
                }
                (Program::FromContainer, endpoint.ifindex)
            }
            Origin::Overlay => (Program::FromOverlay, config.overlay_ifindex),
            Origin::Host => (Program::FromHost, 1),
            Origin::Outside => {
                let udp = question.protocol == TraceProtocol::Udp;
                let (port, protocol) = (target.port().to_be_bytes(), if udp { 17 } else { 6 });
                if self.input.contents.published(target.ip().into(), port, protocol).is_some()
                    && !question.established
                    && let Some(command) = (self.input.firewall)(udp, [source, target])
                {
                    let steps =
                        vec!["a packet like this one was sent, and not admitted".to_owned()];
                    self.stage("the host's firewall", format!("{source} -> {target}"), steps);
                    return self.end(format!(
                        "the host's firewall closes the port; to open it: {command}"
                    ));
                }
                (Program::FromUplink, config.uplink_ifindex)
            }
        };
        let probe = match question.protocol {
            TraceProtocol::Tcp if question.established => Probe::TcpAck(source, target),
            TraceProtocol::Tcp => Probe::TcpSyn(source, target),
            TraceProtocol::Udp => Probe::Udp(source, target),
            TraceProtocol::Icmp => Probe::Ping(source.ip(), target.ip()),
        };
        let bytes = match program {
            Program::FromOverlay => probe.ip(),
            _ => probe.ethernet(),
        };
        // `same_family` and `ends` choose ends of one family.
        let Some(mut bytes) = bytes else {
            return self.end("no packet can have this source and destination");
        };
        if let Origin::Container(endpoint) = origin {
            let mut segments = self.input.contents.segments.receivers.values();
            let is_group = segments.any(|segment| is_group_address(target.ip().into(), segment));
            let to = if is_group { [0xff; 6] } else { endpoint.host_mac };
            bytes[..to.len()].copy_from_slice(&to);
        }
        self.packet(Arrival { program, ifindex, bytes, vlan: None, socket });
    }

    /// Ends the trace of a connection to an HTTP port.
    fn proxied(&mut self, to: SocketAddr) {
        let steps = vec![
            format!("port {} is among the service's {HTTP_PORTS}", to.port()),
            "if network and policy allow it, the socket goes to the proxy's listener in this container".to_owned(),
        ];
        let program = if to.is_ipv4() { "vip_connect4" } else { "vip_connect6" };
        self.stage(program, format!("connect() to {to}"), steps);
        self.end("this node's proxy has it, and chooses a task for each request; trace the way to a task for the rest");
    }

    /// Runs `connect()` of a socket. Returns the address it really connects to.
    fn connect(&mut self, socket: &mut Socket, to: SocketAddr) -> Option<IpAddr> {
        let asked = Call {
            operation: Operation::Connect,
            address: to.ip().into(),
            port: to.port().to_be_bytes(),
        };
        let TraceInput { contents, memory, now, random, route, .. } = &mut self.input;
        let moment =
            RunContext { now: *now, random: *random, route: *route, names: &self.model_names };
        let answer = call(contents, memory, moment, socket, asked);
        let program = if to.is_ipv4() { "vip_connect4" } else { "vip_connect6" };
        self.stage(program, format!("connect() to {to}"), answer.steps);
        answer.result.ok().map(IpAddr::from)
    }

    /// Passes a packet from program to program until a final verdict.
    fn packet(&mut self, mut arrival: Arrival) {
        for _ in 0..MAX_PROGRAMS {
            let given = described(&arrival.bytes, arrival.program == Program::FromOverlay);
            let program = arrival.program;
            let TraceInput { contents, memory, now, random, route, .. } = &mut self.input;
            let moment =
                RunContext { now: *now, random: *random, route: *route, names: &self.model_names };
            let Trace { verdict, bytes, steps } = handle(contents, memory, moment, arrival);
            self.stage(program.name(), given, steps);
            match verdict {
                Verdict::In(ifindex) if ifindex == self.input.contents.config.uplink_ifindex => {
                    arrival = Arrival {
                        program: Program::FromUplink,
                        ifindex,
                        bytes,
                        vlan: None,
                        socket: None,
                    };
                }
                verdict => {
                    let outcome = self.outcome(verdict, &bytes);
                    return self.end(outcome);
                }
            }
        }
        self.end("forwarded in a loop");
    }

    fn outcome(&self, verdict: Verdict, bytes: &[u8]) -> String {
        match verdict {
            Verdict::Pass | Verdict::Host => "the host's own stack has it".to_owned(),
            Verdict::Drop(_) => "dropped; the sender gets no response".to_owned(),
            Verdict::Copies { containers, nodes } => {
                format!(
                    "copies go to {containers} of this node's containers, and {nodes} other nodes"
                )
            }
            Verdict::Back(_) => "answered directly".to_owned(),
            Verdict::In(_) => "a process of this node has it".to_owned(),
            Verdict::Uplink => format!("it leaves the node: {}", described(bytes, false)),
            Verdict::Container(ifindex) => {
                let local = self.input.local.iter().find(|(_, local)| local.ifindex == ifindex);
                let name = local.and_then(|(id, _)| self.names.task(id));
                format!("{} has it", name.unwrap_or_else(|| "a container".to_owned()))
            }
            Verdict::Tunnel => {
                let to = Packet::ethernet(bytes, false).map(|packet| packet.ends()[1]);
                let to = to.map(|to| self.names.end(to)).unwrap_or_default();
                let node = to.node.unwrap_or_else(|| "its node".to_owned());
                match to.task {
                    Some(task) => {
                        format!("on its way to {task} on {node}, where you can trace the rest")
                    }
                    None if self.takes_exit() => {
                        format!("on its way to the exit {node}, whose routes and firewall apply")
                    }
                    None => format!("on its way to {node}, where you can trace the rest"),
                }
            }
        }
    }

    /// Whether a task sends to the outside. If that enters the tunnel, it goes to the task's exit.
    fn takes_exit(&self) -> bool {
        let FlowTrace { source, destination, .. } = &self.answer;
        source.task.is_some()
            && destination.service.is_none()
            && destination.node.as_deref() != Some(self.input.hostname)
    }

    fn stage(&mut self, program: &str, given: String, steps: Vec<String>) {
        self.answer.stages.push(TraceStage { program: program.to_owned(), given, steps });
    }

    fn end(&mut self, outcome: impl Into<String>) {
        self.answer.outcome = outcome.into();
    }
}

/// Source and destination of a packet.
fn described(bytes: &[u8], without_link: bool) -> String {
    let packet = if without_link { Packet::ip(bytes, 0) } else { Packet::ethernet(bytes, false) };
    match packet.map(|packet| packet.ends()) {
        Ok([from, to]) if from.port() == 0 && to.port() == 0 => {
            format!("{} -> {}", from.ip(), to.ip())
        }
        Ok([from, to]) => format!("{from} -> {to}"),
        Err(_) => format!("{} bytes", bytes.len().saturating_sub(ETHERNET)),
    }
}

/// Parses what the user named, with the port if there is one.
fn resolve<'a>(table: &'a NodeTable, text: &str) -> Result<(Endpoint<'a>, Option<u16>), String> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok((Endpoint::Address(address.ip()), Some(address.port())));
    }
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok((Endpoint::Address(address), None));
    }
    let (name, port) = match text.rsplit_once(':') {
        Some((name, port)) => {
            let port = port.parse().map_err(|_| format!("{port:?} in {text} is not a port"))?;
            (name, Some(port))
        }
        None => (text, None),
    };
    if name == "localhost" {
        return Ok((Endpoint::Address(Ipv4Addr::LOCALHOST.into()), port));
    }
    if let Some(service) = table.services.iter().find(|s| s.name == name || s.id == name) {
        return Ok((Endpoint::Service(service), port));
    }
    let tasks = || table.services.iter().flat_map(|service| &service.tasks);
    let exact = tasks().find(|task| task.name == name || task.id == name);
    // `web.1` stands for the serving task of that slot, or else for one that has ended.
    let of_slot =
        |task: &&TableTask| task.name.strip_prefix(name).is_some_and(|r| r.starts_with('.'));
    let slot = || tasks().filter(of_slot).max_by_key(|task| task.serving);
    match exact.or_else(slot) {
        Some(task) => Ok((Endpoint::Task(task), port)),
        None => Err(format!(
            "this node knows no address, service or task {name}: it knows the services on the networks \
             of its own tasks, and those with published ports"
        )),
    }
}

fn task_at(table: &NodeTable, address: IpAddr) -> Option<&TableTask> {
    let mut tasks = table.services.iter().flat_map(|service| &service.tasks);
    tasks.find(|task| task.networks.iter().flat_map(addresses).any(|own| own == address))
}

/// One of a service's tasks, preferably a local and serving one.
fn some_task<'a>(service: &'a TableService, local: &Endpoints) -> Result<&'a TableTask, String> {
    let best = service.tasks.iter().max_by_key(|t| (local.contains_key(&t.id), t.serving));
    best.ok_or_else(|| format!("service {} has no task that could connect", service.name))
}

/// The service's VIPs, or without any the addresses of its serving tasks.
fn service_addresses(service: &TableService) -> Vec<IpAddr> {
    let vips: Vec<IpAddr> = service.vips.iter().flat_map(addresses).collect();
    if !vips.is_empty() && service.options.group().is_none() {
        return vips;
    }
    let serving = service.tasks.iter().filter(|task| task.serving);
    serving.flat_map(|task| &task.networks).flat_map(addresses).collect()
}

/// Where the host and outside clients reach a service: at the node's addresses and its published
/// port.
fn published(
    service: &TableService,
    node: &NodeLinks,
    origin: &Origin<'_>,
    protocol: TraceProtocol,
    port: Option<u16>,
) -> Result<(Vec<IpAddr>, Option<u16>), String> {
    let number = if protocol == TraceProtocol::Udp { 17 } else { 6 };
    let mut ports = service.all_ports().filter(|published| published.protocol == number);
    let meant = |published: &&shoal_model::PublishedPort| {
        port.is_none_or(|port| published.published == port || published.target == port)
    };
    let Some(published) = ports.find(meant) else {
        return Err(format!(
            "service {} publishes no such {protocol} port: only containers on its networks reach it",
            service.name
        ));
    };
    let mut addresses = node.addresses.clone();
    if matches!(origin, Origin::Host) {
        addresses.extend([IpAddr::V4(Ipv4Addr::LOCALHOST), std::net::Ipv6Addr::LOCALHOST.into()]);
    }
    if let Some(named) = service.addresses_of(published) {
        // If the client can reach none of these, the trace shows that another address is closed.
        let bound = on_node(named, &node.addresses);
        addresses.sort_by_key(|address| !bound.iter().any(|at| answers_at(*at, *address)));
    }
    Ok((addresses, Some(published.published)))
}

/// The first target of the same family as `address`.
fn same_family(targets: &[IpAddr], address: IpAddr) -> Result<IpAddr, String> {
    let found = targets.iter().find(|target| target.is_ipv4() == address.is_ipv4());
    found
        .copied()
        .ok_or_else(|| format!("{address} cannot reach addresses of the other IP version"))
}

/// Source and target of a task's connection: on a shared network, else from its first address with
/// a target of the same family.
fn ends(
    table: &NodeTable,
    own: &[NetAddresses],
    targets: &[IpAddr],
) -> Result<(IpAddr, IpAddr), String> {
    let network = |at: &NetAddresses| table.networks.iter().find(|n| n.id == at.network_id);
    let mut attached: Vec<_> = own.iter().filter_map(|at| Some((at, network(at)?))).collect();
    // `ingress` does not connect services.
    attached.sort_by_key(|(_, network)| network.ingress);
    for (at, network) in attached {
        let shared = targets.iter().find_map(|target| match target {
            IpAddr::V4(v4) => network.subnet.contains(*v4).then_some((at.v4.into(), *target)),
            IpAddr::V6(v6) => {
                let inside = network.subnet6.is_some_and(|subnet| subnet.contains(*v6));
                at.v6.filter(|_| inside).map(|own| (own.into(), *target))
            }
        });
        if let Some(found) = shared {
            return Ok(found);
        }
    }
    let all =
        own.iter().flat_map(addresses).find_map(|own| Some((own, same_family(targets, own).ok()?)));
    all.ok_or_else(|| "source and destination have no address family in common".to_owned())
}

fn model_names(table: &NodeTable) -> ModelNames {
    let mut names = ModelNames::default();
    table.networks.iter().for_each(|network| names.network(&network.id, &network.name));
    table.peers.iter().for_each(|peer| names.node(peer.overlay.into(), &peer.hostname));
    let ingress = table.networks.iter().find(|network| network.ingress);
    for service in &table.services {
        names.service(&service.id, &service.name);
        if let Some(ingress) = ingress {
            let name = format!("{} of service {}", ingress.name, service.name);
            names.network(&crate::tables::ingress_of(&ingress.id, &service.id), &name);
        }
        service.tasks.iter().for_each(|task| names.task(&task.id, &task.name));
    }
    names
}

fn addresses(at: &NetAddresses) -> impl Iterator<Item = IpAddr> + use<> {
    [Some(IpAddr::V4(at.v4)), at.v6.map(IpAddr::V6)].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::lb_table;
    use shoal_lb::contents;
    use shoal_model::{PublishedPort, ServiceOptions, TablePeer};

    fn at(network: &str, third: u8, host: u8) -> NetAddresses {
        let v4 = [10, 0, third, host].into();
        NetAddresses { network_id: network.into(), v4, v6: None, aliases: vec![] }
    }

    fn task(service: &str, id: &str, node: &str, networks: Vec<NetAddresses>) -> TableTask {
        TableTask {
            id: id.into(),
            name: format!("{service}.1.{id}"),
            host_names: Vec::new(),
            slot: 1,
            node_id: node.into(),
            serving: true,
            ended: false,
            admission: Default::default(),
            networks,
        }
    }

    /// `web` runs on beta and publishes 8080. `probe` runs here and is only on `app`.
    fn ask(from: &str, to: &str) -> Result<FlowTrace, String> {
        let network = |id: &str, subnet: &str| TableNetwork {
            id: id.into(),
            name: id.into(),
            ingress: id == "ingress",
            internal: false,
            subnet: subnet.parse().unwrap(),
            subnet6: None,
            overlays: vec![],
            multicast_rate: 0,
            trust: None,
        };
        let service = |name: &str, vip: NetAddresses, tasks| TableService {
            id: format!("{name}id"),
            name: name.into(),
            vips: vec![vip],
            ports: vec![],
            options: ServiceOptions::default(),
            tasks,
        };
        let mut web = service(
            "web",
            at("app", 1, 2),
            vec![task("web", "w", "b", vec![at("app", 1, 12), at("ingress", 0, 12)])],
        );
        web.ports = vec![PublishedPort { protocol: 6, published: 8080, target: 80 }];
        let probe = service(
            "probe",
            at("app", 1, 3),
            vec![task("probe", "p", "a", vec![at("app", 1, 11)])],
        );
        let table = NodeTable {
            overlay: Some([10, 0, 0, 2].into()),
            data_path_port: 51820,
            no_relay: false,
            networks: vec![
                network("app", "10.0.1.0/24"),
                network("db", "10.0.2.0/24"),
                network("ingress", "10.0.0.0/24"),
            ]
            .into(),
            peers: vec![TablePeer {
                node_id: "b".into(),
                hostname: "beta".into(),
                public_key: "k".into(),
                endpoint: "192.0.2.2:51820".parse().unwrap(),
                overlay: [10, 0, 0, 3].into(),
                accepts_aes: true,
                drain_addr: None,
                other_endpoints: Vec::new(),
                control_port: None,
                no_relay: false,
                allowed_ips: vec![],
            }]
            .into(),
            services: vec![web, probe, service("db", at("db", 2, 2), vec![])].into(),
        };
        let node = NodeLinks {
            node_id: "a".into(),
            overlay_ifindex: 3,
            uplink_ifindex: 2,
            overlay_mtu: 1420,
            addresses: vec![[192, 0, 2, 1].into()],
            ..NodeLinks::default()
        };
        let endpoint = LocalEndpoint {
            mtu: 1_420,
            max_mtu: None,
            netns: "/run/ns".into(),
            netns_cookie: 7,
            host_ifname: "v".into(),
            ifindex: 9,
            mac: [2; 6],
            host_mac: [6; 6],
            networks: vec![at("app", 1, 11)],
            ports: vec![],
            resolvers: vec![],
            outside: vec![],
            attachments: None,
            serving: true,
            container: None,
            children: vec![],
        };
        let local = Endpoints::from([("p".into(), endpoint)]);
        let contents = contents(&lb_table(&table, &node, &local), &Contents::default()).unwrap();
        let input = TraceInput {
            table: &table,
            node: &node,
            local: &local,
            hostname: "alpha",
            contents: &contents,
            http_ports: HttpPorts::new(),
            memory: Memory::default(),
            now: 1,
            random: &mut |_| 0,
            route: &|_, _| None,
            firewall: &|_, _| None,
        };
        trace(input, &TraceRequest { from: from.into(), to: to.into(), ..Default::default() })
    }

    #[test]
    fn a_service_is_followed_from_the_call_to_the_tasks_node() {
        let trace = ask("probe", "web:80").unwrap();
        let programs: Vec<&str> = trace.stages.iter().map(|s| s.program.as_str()).collect();
        assert_eq!(programs, ["vip_connect4", "from_container"]);
        assert_eq!(trace.stages[0].given, "connect() to 10.0.1.2:80");
        assert_eq!(trace.stages[1].given, "10.0.1.11:32768 -> 10.0.1.12:80");
        assert!(trace.stages[0].steps[0].contains("VIP of service web"), "{trace:?}");
        assert_eq!(trace.outcome, "on its way to web.1.w on beta, where you can trace the rest");
    }

    #[test]
    fn a_caller_that_is_not_attached_is_refused_by_that_reason() {
        let trace = ask("probe.1", "db:5432").unwrap();
        let steps = &trace.stages[0].steps;
        assert!(steps.iter().any(|step| step.contains("not attached to network db")), "{steps:?}");
        assert!(
            trace.outcome.starts_with("they share no network, so it never reaches db:5432"),
            "{trace:?}"
        );
    }

    #[test]
    fn a_client_outside_comes_in_by_the_published_port() {
        let trace = ask("198.51.100.7:4000", "web").unwrap();
        assert_eq!(trace.stages[0].program, "from_uplink");
        assert_eq!(trace.stages[0].given, "198.51.100.7:4000 -> 192.0.2.1:8080");
        assert_eq!(trace.outcome, "on its way to beta, where you can trace the rest");
        assert!(ask("198.51.100.7", "db:5432").unwrap_err().contains("only containers"));
    }

    #[test]
    fn for_a_client_on_another_node_that_node_is_named() {
        let refusal = ask("web", "probe:80").unwrap_err();
        assert!(refusal.starts_with("web.1.w runs on beta, "), "{refusal}");
        let trace = ask("web", "probe.1:80").unwrap();
        assert_eq!(trace.stages[0].program, "from_overlay");
    }

    #[test]
    fn an_invalid_end_is_named_in_the_error() {
        assert!(ask("probe", "web").unwrap_err().contains("as in web:80"));
        assert!(ask("nobody", "web:80").unwrap_err().contains("service or task nobody"));
        assert!(ask("probe", "web:http").unwrap_err().contains("is not a port"));
    }
}
