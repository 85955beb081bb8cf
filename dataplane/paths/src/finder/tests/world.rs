//! Finders on a simulated network with routers. A request and its response stand in for WireGuard.

use crate::*;
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

const PORT: u16 = 51820;
/// The delay of every link.
const STEP: Duration = Duration::from_millis(10);
/// After this time, the engine reports a peer as silent.
const SILENCE: Duration = Duration::from_millis(200);
/// After this time, a router forgets an idle flow.
const FLOW_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Site {
    /// Has both address families.
    Manager,
    Public,
    /// Behind the ordinary router with this number. All LANs have the same subnet.
    Home(u8),
    RandomPorts,
    UdpBlocked,
    Ipv6Only,
}

struct Flow {
    port: u16,
    used: Instant,
}

pub(super) struct Node {
    pub(super) finder: Finder,
    pub(super) budget: Arc<Budget>,
    pub(super) site: Site,
    /// How long datagrams wait before the node reads them.
    pub(super) lag: Duration,
    pub(super) dials: usize,
    pub(super) is_dead: bool,
    /// Whether it relays challenges, but no traffic.
    pub(super) swallows: bool,
    pub(super) config: PeerConfig,
    pub(super) status: BTreeMap<Member, PathStatus>,
    pub(super) routes: BTreeMap<Member, Route>,
    outside: SocketAddr,
    flows: BTreeMap<SocketAddr, Flow>,
    sources: BTreeMap<Member, SocketAddr>,
    waiting: BTreeMap<Member, Instant>,
}

#[derive(Clone)]
pub(super) struct Datagram {
    pub(super) to: usize,
    pub(super) from: Link,
    pub(super) bytes: Vec<u8>,
}

pub(super) struct World {
    pub(super) nodes: Vec<Node>,
    pub(super) now: Instant,
    /// Everything that a finder has received.
    pub(super) log: Vec<Datagram>,
    /// By the time of arrival.
    in_flight: BTreeMap<Instant, Vec<Datagram>>,
    streams: Vec<BTreeSet<usize>>,
    next_port: u16,
}

pub(super) fn member(node: usize) -> Member {
    Member([10, 0, 0, node as u8].into())
}

fn index(member: Member) -> usize {
    member.0.octets()[3].into()
}

impl Node {
    fn new(sites: &[Site], at: usize, now: Instant) -> Node {
        let site = sites[at];
        let number = at as u8;
        let neighbours = sites[..at].iter().filter(|other| **other == site).count() as u8;
        let public = SocketAddr::from(([192, 0, 2, number], PORT));
        let ipv6 = SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, number.into()], PORT));
        let endpoint = match site {
            Site::Manager | Site::Public | Site::UdpBlocked => public,
            Site::Home(_) | Site::RandomPorts => ([192, 168, 1, 10 + neighbours], PORT).into(),
            Site::Ipv6Only => ipv6,
        };
        let outside = match site {
            Site::Home(router) => ([198, 51, 100, router], PORT + u16::from(neighbours)).into(),
            _ => public,
        };
        let mut options = PathOptions { relays: true, ..PathOptions::default() };
        if site == Site::Manager {
            options.other_endpoints.push(ipv6);
            options.stream_addresses.push(SocketAddr::new(public.ip(), 2377));
        }
        let key_with = move |other: &[u8; 32]| {
            let mut shared = [number.min(other[0]); 32];
            shared[0] = number.max(other[0]);
            Some(PairKey::new(&shared))
        };
        let budget = Arc::new(Budget::new(now));
        let local = LocalNode {
            budget: Arc::clone(&budget),
            port: PORT,
            run: at as u64,
            secret: at as u128,
            key_with: Box::new(key_with),
            has_route: match site {
                Site::Manager => |_| true,
                Site::Ipv6Only => |to| to.is_ipv6(),
                _ => |to| to.is_ipv4(),
            },
        };
        Node {
            finder: Finder::new(local, now),
            budget,
            site,
            lag: Duration::ZERO,
            dials: 0,
            is_dead: false,
            swallows: false,
            config: PeerConfig { member: member(at), public_key: [number; 32], endpoint, options },
            status: BTreeMap::new(),
            routes: BTreeMap::new(),
            outside,
            flows: BTreeMap::new(),
            sources: BTreeMap::new(),
            waiting: BTreeMap::new(),
        }
    }

    fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.config.options.other_endpoints.iter().copied().chain([self.config.endpoint])
    }

    fn accepts(&self, from: SocketAddr, to: SocketAddr, now: Instant) -> bool {
        match self.site {
            Site::UdpBlocked => false,
            Site::Home(_) | Site::RandomPorts => self.flows.get(&from).is_some_and(|flow| {
                to == SocketAddr::new(self.outside.ip(), flow.port)
                    && now < flow.used + FLOW_TIMEOUT
            }),
            _ => self.addresses().any(|own| own == to),
        }
    }

    pub(super) fn restart_router(&mut self, address: IpAddr) {
        self.flows.clear();
        self.outside.set_ip(address);
    }
}

impl World {
    /// Starts the nodes, which all begin a handshake with each other, and runs for five seconds.
    pub(super) fn start(sites: &[Site]) -> World {
        World::start_with(sites, |_| true)
    }

    /// Like [`World::start`], with handshakes only to the managers.
    pub(super) fn start_idle(sites: &[Site]) -> World {
        World::start_with(sites, |site| site == Site::Manager)
    }

    fn start_with(sites: &[Site], is_called: fn(Site) -> bool) -> World {
        let now = Instant::now();
        let mut world = World {
            nodes: (0..sites.len()).map(|at| Node::new(sites, at, now)).collect(),
            now,
            log: Vec::new(),
            in_flight: BTreeMap::new(),
            streams: Vec::new(),
            next_port: 1_024,
        };
        world.send_tables();
        for (from, node) in world.nodes.iter_mut().enumerate().take(sites.len()) {
            for to in (0..sites.len()).filter(|to| *to != from && is_called(sites[*to])) {
                node.waiting.insert(member(to), now);
            }
        }
        world.run(5);
        world
    }

    pub(super) fn send_tables(&mut self) {
        let configs: Vec<PeerConfig> = self.nodes.iter().map(|node| node.config.clone()).collect();
        for (at, node) in self.nodes.iter_mut().enumerate() {
            let mut peers = configs.clone();
            let own = peers.remove(at);
            node.finder.set_peers(own.member, peers, self.now);
            node.finder.set_relaying(own.options.relays);
        }
    }

    pub(super) fn run(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.step();
        }
    }

    /// Whether a request gets its response within this much simulated time.
    pub(super) fn responds(&mut self, from: usize, to: usize, milliseconds: u64) -> bool {
        let end = self.now + Duration::from_millis(milliseconds);
        self.nodes[from].waiting.insert(member(to), self.now);
        while self.now < end && self.nodes[from].waiting.contains_key(&member(to)) {
            self.step();
        }
        self.nodes[from].waiting.remove(&member(to)).is_none()
    }

    pub(super) fn status(&self, from: usize, to: usize) -> PathStatus {
        let kind = PathKind::of_address(self.nodes[to].config.endpoint);
        let ordinary = PathStatus { kind, relay: None, obstacle: None };
        self.nodes[from].status.get(&member(to)).copied().unwrap_or(ordinary)
    }

    fn step(&mut self) {
        self.now += STEP;
        for datagram in self.in_flight.remove(&self.now).into_iter().flatten() {
            if !self.nodes[datagram.to].is_dead {
                self.receive(datagram);
            }
        }
        for at in 0..self.nodes.len() {
            if self.nodes[at].is_dead {
                continue;
            }
            for (peer, since) in self.nodes[at].waiting.clone() {
                self.send_traffic(at, peer, REQUEST);
                if self.now >= since + SILENCE {
                    self.nodes[at].finder.handle_silence(peer, self.now);
                }
            }
            self.nodes[at].finder.handle_timeout(self.now);
            while let Some(command) = self.nodes[at].finder.poll_command() {
                self.execute(at, command);
            }
        }
    }

    fn execute(&mut self, at: usize, command: Command) {
        let node = &mut self.nodes[at];
        match command {
            Command::Send(route, bytes) => self.send(at, route, &bytes),
            Command::Use(peer, route, status) => {
                node.routes.insert(peer, route);
                node.status.insert(peer, status);
            }
            Command::Release(peer, endpoint) => {
                node.routes.remove(&peer);
                node.status.remove(&peer);
                node.sources.insert(peer, endpoint);
            }
            Command::Dial(peer, _) => {
                node.dials += 1;
                let stream = StreamId(self.streams.len() as u64);
                self.streams.push(BTreeSet::from([at, index(peer)]));
                node.finder.handle_stream_opened(peer, stream, self.now);
            }
            Command::CloseStream(stream) => self.close(stream),
            Command::Retry(_) | Command::KeepStream(_) => {}
        }
    }

    pub(super) fn close(&mut self, stream: StreamId) {
        for end in mem::take(&mut self.streams[stream.0 as usize]) {
            self.nodes[end].finder.handle_stream_closed(stream, self.now);
        }
    }

    fn receive(&mut self, datagram: Datagram) {
        let at = datagram.to;
        if !is_for_finder(&datagram.bytes) {
            return self.receive_traffic(at, Some(datagram.from), &datagram.bytes);
        }
        let payload = &datagram.bytes[FRAME_HEADER..];
        match self.nodes[at].finder.handle_datagram(datagram.from, &datagram.bytes, self.now) {
            Ok(Verdict::Forward(_)) if self.nodes[at].swallows && !is_for_finder(payload) => {}
            Ok(Verdict::Forward(route)) => self.send(at, route, payload),
            Ok(Verdict::Deliver(_)) => self.receive_traffic(at, None, payload),
            Ok(Verdict::Consumed(_)) | Err(_) => {}
        }
        self.log.push(datagram);
    }

    fn receive_traffic(&mut self, at: usize, link: Option<Link>, bytes: &[u8]) {
        let peer = member(bytes[1].into());
        let node = &mut self.nodes[at];
        if usize::from(bytes[2]) != at {
            return;
        }
        if let Some(Link::Udp(source)) = link
            && node.sources.insert(peer, source) != Some(source)
        {
            node.finder.handle_source(peer, source, self.now);
        }
        if bytes[0] == REQUEST {
            self.send_traffic(at, peer, RESPONSE);
        } else {
            node.waiting.remove(&peer);
        }
    }

    fn send_traffic(&mut self, at: usize, peer: Member, kind: u8) {
        self.nodes[at].finder.handle_traffic(peer, self.now);
        let node = &self.nodes[at];
        let endpoint = node.sources.get(&peer).unwrap_or(&self.nodes[index(peer)].config.endpoint);
        let ordinary =
            Route { hop: Hop { member: peer, link: Link::Udp(*endpoint) }, header: None };
        let route = node.routes.get(&peer).copied().unwrap_or(ordinary);
        let mut bytes = [0; 32];
        bytes[..3].copy_from_slice(&[kind, at as u8, index(peer) as u8]);
        self.send(at, route, &bytes);
    }

    fn send(&mut self, at: usize, route: Route, payload: &[u8]) {
        let mut bytes: Vec<u8> = route.header.iter().flat_map(FrameHeader::encode).collect();
        bytes.extend(payload);
        let datagram = match route.hop.link {
            Link::Udp(to) => self.over_udp(at, to, bytes),
            Link::Stream(stream) => {
                let other = self.streams[stream.0 as usize].iter().find(|end| **end != at);
                other.map(|to| Datagram { to: *to, from: route.hop.link, bytes })
            }
        };
        if let Some(datagram) = datagram {
            let arrival = self.now + STEP + self.nodes[datagram.to].lag;
            self.in_flight.entry(arrival).or_default().push(datagram);
        }
    }

    fn over_udp(&mut self, at: usize, to: SocketAddr, bytes: Vec<u8>) -> Option<Datagram> {
        let site = self.nodes[at].site;
        let mut from = self.nodes[at].addresses().find(|own| own.is_ipv4() == to.is_ipv4())?;
        if PathKind::of_address(to) == PathKind::Lan {
            let is_neighbour = |node: &Node| node.site == site && node.config.endpoint == to;
            let to = self.nodes.iter().position(is_neighbour)?;
            return Some(Datagram { to, from: Link::Udp(from), bytes });
        }
        match site {
            Site::UdpBlocked => return None,
            Site::Home(_) | Site::RandomPorts => {
                let node = &mut self.nodes[at];
                self.next_port = self.next_port % 50_000 + 1;
                let port =
                    if site == Site::RandomPorts { self.next_port } else { node.outside.port() };
                let flow = node.flows.entry(to).or_insert(Flow { port, used: self.now });
                flow.used = self.now;
                from = SocketAddr::new(node.outside.ip(), flow.port);
            }
            _ => {}
        }
        let to = self.nodes.iter().position(|node| node.accepts(from, to, self.now))?;
        Some(Datagram { to, from: Link::Udp(from), bytes })
    }
}
