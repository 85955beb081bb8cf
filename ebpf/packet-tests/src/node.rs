//! A node with the packet programs attached, whose packets are captured wherever they come out.
use std::{
    fs,
    net::IpAddr,
    os::fd::{AsRawFd, OwnedFd},
    process::Command,
    time::{Duration, Instant},
};

use aya::{
    maps::Array,
    programs::{
        SchedClassifier, TcAttachType,
        tc::{SchedClassifierLink, qdisc_add_clsact},
    },
};
use shoal_maps::{DropReason, HOST_VETH_MACS};
use shoal_test_support::PATIENCE;

use crate::{
    Family, Frame, Namespace, Tables, host_mac, ip, local_mac, namespace::ip_batch, system,
};

/// How long to watch for packets that must not come.
const QUIET: Duration = Duration::from_millis(100);
/// The device group of a node's veths. The kernel deletes a group as fast as one device.
const VETH_GROUP: &str = "1";

/// Where packets are sent and captured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Port {
    /// `eth0` of the first container.
    ContainerA,
    /// `eth0` of the second container.
    ContainerB,
    /// A host outside, on the uplink's wire.
    Outside,
    /// The engine's end of `shoal0`.
    Tunnel,
}

const PORTS: [Port; 4] = [Port::ContainerA, Port::ContainerB, Port::Outside, Port::Tunnel];

/// The programs of a new node, with their interfaces.
pub(crate) const PROGRAMS: [(&str, &[&str]); 4] = [
    ("from_container", &["task-a", "task-b"]),
    ("from_overlay", &["shoal0"]),
    ("from_uplink", &["uplink"]),
    ("from_node", &["uplink"]),
];

/// A node in the calling thread's namespace, two containers and a host outside in their own.
pub struct Node {
    /// The attached programs. Dropped before the tables, so that these programs are then unused.
    links: Vec<SchedClassifierLink>,
    /// The tables.
    pub tables: Tables,
    /// Host side of the first container's veth.
    pub a: u32,
    /// Host side of the second container's veth.
    pub b: u32,
    /// The uplink.
    pub uplink: u32,
    /// `shoal0`.
    pub tunnel: u32,
    sockets: [OwnedFd; 4],
    namespaces: [Namespace; 3],
}

impl Node {
    /// The node's own address in the overlay.
    pub fn overlay() -> IpAddr {
        Family::V4.ingress(201)
    }

    /// Another node's.
    pub fn other_node() -> IpAddr {
        Family::V4.ingress(202)
    }

    /// Creates the node. Its address outside is host 1; the outside host has 8 and 9.
    ///
    /// # Panics
    ///
    /// When a part cannot be made.
    pub fn new() -> Node {
        Node::over(Tables::reused())
    }

    /// The same, with the tables of an object some of whose programs are attached elsewhere.
    ///
    /// # Panics
    ///
    /// When a part cannot be made.
    pub fn over(tables: Tables) -> Node {
        Node::with_programs(tables, &PROGRAMS)
    }

    fn with_programs(mut tables: Tables, programs: &[(&str, &[&str])]) -> Node {
        let namespaces = [Namespace::new(), Namespace::new(), Namespace::new()];
        let [a, b, outside] = &namespaces;
        let (a_index, a_socket) = link("task-a", a);
        let (b_index, b_socket) = link("task-b", b);
        let (uplink, outside_socket) = link("uplink", outside);
        let tunnel = system::tun("shoal0").expect("a TUN device");
        let mut commands = vec!["link set shoal0 mtu 1420 up".to_owned()];
        for family in [Family::V4, Family::V6] {
            let (node, bits) = (family.outside(1), if family == Family::V4 { 24 } else { 64 });
            let nodad = if family == Family::V6 { " nodad" } else { "" };
            commands.push(format!("address add {node}/{bits} dev uplink{nodad}"));
            let mac = text(local_mac(uplink));
            for host in [8, 9].map(|host| family.outside(host)) {
                commands
                    .push(format!("neighbour add {host} lladdr {mac} dev uplink nud permanent"));
            }
        }
        ip_batch(&commands);
        for family in [Family::V4, Family::V6] {
            system::wait_for_address(family.outside(1));
        }
        let tunnel_index = system::ifindex("shoal0");
        tables.config(Node::overlay(), tunnel_index, uplink);
        let mut links = vec![];
        for (program, interfaces) in programs {
            links.extend(attach(&mut tables, program, interfaces));
        }
        let sockets = [a_socket, b_socket, outside_socket, tunnel];
        let (a, b, tunnel) = (a_index, b_index, tunnel_index);
        Node { links, tables, a, b, uplink, tunnel, sockets, namespaces }
    }

    /// Lets containers leave the cluster: by the uplink, and through a host veth like the daemon's
    /// to the node's own stack. Their endpoints need [`Tables::outbound`], too.
    ///
    /// # Panics
    ///
    /// When a part cannot be made.
    pub fn masquerade(&mut self) {
        let [host_mac, peer_mac] = HOST_VETH_MACS.map(text);
        ip(&format!(
            "link add shoal-host address {host_mac} type veth peer name shoal-gate address {peer_mac}"
        ));
        let _ = fs::write("/proc/sys/net/ipv6/conf/shoal-gate/disable_ipv6", "1");
        for device in ["shoal-host", "shoal-gate"] {
            ip(&format!("link set {device} up"));
        }
        let host_veth = system::ifindex("shoal-gate");
        self.tables.masquerade(host_veth, 20_000, 1_000);
        for (family, seen_as) in [(Family::V4, "169.254.83.104"), (Family::V6, "fe80::5368")] {
            ip(&format!("neighbour add {seen_as} lladdr {peer_mac} dev shoal-host nud permanent"));
            ip(&format!("route add {seen_as} dev shoal-host"));
            self.tables.egress_interface(host_veth, seen_as.parse().expect("an address"));
            self.tables.egress_interface(system::ifindex("uplink"), family.outside(1));
            self.tables.node_address(family.outside(1));
        }
        self.route_outside();
        self.links.extend(attach(&mut self.tables, "from_link", &["shoal-gate"]));
    }

    /// Gives the node default routes by the outside host, which the programs may look up.
    pub fn route_outside(&self) {
        crate::allow_route_lookups();
        for family in [Family::V4, Family::V6] {
            ip(&format!("route add default via {} dev uplink", family.outside(9)));
        }
    }

    /// Gives the node an address on the network `app`, and a route there like the daemon's, after
    /// [`Node::masquerade`].
    ///
    /// # Panics
    ///
    /// When a part cannot be made.
    pub fn gateway(&mut self, family: Family) {
        let (subnet, address, bits) = (family.app(0), family.app(1), family.bits());
        let (flags, next_hop) = match family {
            Family::V4 => ("noprefixroute", "169.254.83.104"),
            Family::V6 => ("noprefixroute nodad", "fe80::5368"),
        };
        ip(&format!("address add {address}/{bits} dev shoal-host {flags}"));
        system::wait_for_address(address);
        ip(&format!("route add {subnet}/{bits} via {next_hop} dev shoal-host src {address}"));
        self.tables.node_address(address);
    }

    /// Lets the node's own processes use published ports, after [`Node::masquerade`].
    ///
    /// # Panics
    ///
    /// When a part cannot be made.
    pub fn loopback(&mut self) {
        for setting in ["accept_local", "route_localnet"] {
            fs::write(format!("/proc/sys/net/ipv4/conf/lo/{setting}"), "1").expect("set");
        }
        let links = attach_at(TcAttachType::Egress, &mut self.tables, "from_host", &["lo"]);
        self.links.extend(links);
    }

    /// A node whose second veth is the control veth, in place of a container's.
    ///
    /// # Panics
    ///
    /// When a part cannot be made.
    pub fn with_control_veth() -> Node {
        // A link cannot be replaced later: another test's child process may hold it open for a moment.
        let programs: [(&str, &[&str]); 3] = [
            ("from_container", &["task-a"]),
            ("from_control", &["task-b"]),
            ("from_overlay", &["shoal0"]),
        ];
        let mut node = Node::with_programs(Tables::reused(), &programs);
        let map = node.tables.object.map_mut("CONTROL_VETH").expect("a map");
        Array::try_from(map).and_then(|mut map| map.set(0, &node.b, 0)).expect("CONTROL_VETH");
        node
    }

    /// Adds the device for plain packets, on VXLAN's port.
    pub fn plain_device(&mut self, family: Family) {
        let (vni, own) = (shoal_maps::plain::VNI, family.outside(1));
        ip(&format!(
            "link add shoal-plain up type vxlan id {vni} dstport 4789 local {own} nolearning \
             udp6zerocsumrx"
        ));
        crate::allow_route_lookups();
        self.links.extend(attach(&mut self.tables, "from_plain", &["shoal-plain"]));
    }

    /// Adds another uplink, on which the node has the first address and a host the second.
    ///
    /// # Panics
    ///
    /// When a part cannot be made.
    pub fn second_uplink(&mut self, own: IpAddr, host: IpAddr) -> Wire {
        let namespace = Namespace::new();
        let (ifindex, socket) = link("uplink-2", &namespace);
        self.serve_on("uplink-2", ifindex, own, host);
        Wire { ifindex, socket, _namespace: namespace }
    }

    /// Adds a VLAN of the uplink with such addresses.
    ///
    /// # Panics
    ///
    /// When a part cannot be made.
    pub fn vlan(&mut self, number: u16, own: IpAddr, host: IpAddr) {
        ip(&format!("link add link uplink name uplink.{number} type vlan id {number}"));
        ip(&format!("link set uplink.{number} up"));
        self.serve_on(&format!("uplink.{number}"), self.uplink, own, host);
    }

    /// Gives the node an address on an interface, and attaches the program for published ports.
    /// `wire`: the interface whose other end has the host.
    fn serve_on(&mut self, interface: &str, wire: u32, own: IpAddr, host: IpAddr) {
        let (bits, nodad) = if own.is_ipv4() { (24, "") } else { (64, " nodad") };
        ip(&format!("address add {own}/{bits} dev {interface}{nodad}"));
        system::wait_for_address(own);
        let mac = text(local_mac(wire));
        ip(&format!("neighbour add {host} lladdr {mac} dev {interface} nud permanent"));
        self.tables.node_address(own);
        self.links.extend(attach(&mut self.tables, "from_uplink", &[interface]));
    }

    /// Sends a packet that must come out once, at one port.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub fn forward(&mut self, from: Port, frame: &Frame) -> (Port, Frame) {
        self.send(from, frame);
        let mut seen = self.watch(PATIENCE, 1);
        seen.extend(self.watch(QUIET, usize::MAX));
        assert_eq!(seen.len(), 1, "sent {frame:?} at {from:?}, seen {seen:?}");
        seen.remove(0)
    }

    /// The next packet that comes out.
    ///
    /// # Panics
    ///
    /// When none does.
    pub fn watch_one(&self) -> (Port, Frame) {
        self.watch(PATIENCE, 1).pop().expect("a packet comes out")
    }

    /// Sends a packet that must be dropped and counted.
    ///
    /// # Panics
    ///
    /// When it is not.
    pub fn expect_drop(&mut self, from: Port, frame: &Frame, reason: DropReason) {
        let before = self.tables.dropped(reason);
        self.send(from, frame);
        let seen = self.watch(QUIET, usize::MAX);
        assert!(seen.is_empty(), "sent {frame:?} at {from:?}, seen {seen:?}");
        assert_eq!(self.tables.dropped(reason), before + 1, "not counted as {reason:?}");
    }

    /// Sends bytes at a port: from the Ethernet header on, at the tunnel from the IP header on.
    pub fn send_bytes(&self, from: Port, bytes: &[u8]) {
        system::write(&self.sockets[from as usize], bytes);
    }

    /// Takes the packets that have come out at any port, without the kernel's own. Waits for the
    /// first one until the timeout.
    pub fn seen_bytes(&self, timeout: Duration) -> Vec<(Port, Vec<u8>)> {
        let fds: Vec<_> = self.sockets.iter().map(AsRawFd::as_raw_fd).collect();
        let mut seen = vec![];
        for at in system::readable(&fds, timeout) {
            while let Some(bytes) = system::read(&self.sockets[at]) {
                let ip = if PORTS[at] == Port::Tunnel { 0 } else { 14 };
                if !is_from_kernel(&bytes[ip..]) {
                    seen.push((PORTS[at], bytes));
                }
            }
        }
        seen
    }

    /// Sends a packet and returns the container it reaches, whatever the host's own stack does with
    /// it.
    pub fn reaches_a_container(&mut self, from: Port, frame: &Frame) -> Option<Port> {
        self.send(from, frame);
        let seen = self.watch(QUIET, usize::MAX);
        let containers = [Port::ContainerA, Port::ContainerB];
        seen.into_iter().map(|(port, _)| port).find(|port| containers.contains(port))
    }

    /// Gives a container or the outside host an address of its own and a default route, so that its
    /// kernel's stack takes part.
    pub fn configure(&self, port: Port, address: IpAddr, gateway: IpAddr) {
        let mac = text(match port {
            Port::ContainerA => host_mac(self.a),
            Port::ContainerB => host_mac(self.b),
            _ => host_mac(system::ifindex("uplink")),
        });
        self.run(port, move || {
            let bits = if address.is_ipv4() { 32 } else { 128 };
            for scope in ["all", "default", "eth0"] {
                // Absent where the kernel has no IPv6.
                let _ = fs::write(format!("/proc/sys/net/ipv6/conf/{scope}/disable_ipv6"), "0");
            }
            add_address(address);
            ip(&format!("route add {gateway}/{bits} dev eth0"));
            ip(&format!("route add default via {gateway} dev eth0"));
            ip(&format!("neighbour add {gateway} lladdr {mac} dev eth0 nud permanent"));
        });
    }

    /// Adds another address to it.
    pub fn address(&self, port: Port, address: IpAddr) {
        self.run(port, move || add_address(address));
    }

    /// MAC of the node's own end of the uplink.
    pub fn mac_of_uplink(&self) -> [u8; 6] {
        host_mac(system::ifindex("uplink"))
    }

    /// Cookie of a container's network namespace.
    pub fn cookie(&self, port: Port) -> u64 {
        self.run(port, system::netns_cookie)
    }

    /// Runs a function in a container or on the outside host.
    ///
    /// # Panics
    ///
    /// When the function does, and for the tunnel, which is no host.
    pub fn run<T: Send + 'static>(
        &self,
        port: Port,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.namespaces[port as usize].run(job)
    }

    /// Waits until no more packets come out.
    pub fn quiet(&self) {
        while !self.watch(QUIET, usize::MAX).is_empty() {}
    }

    /// The address that frames from a port are sent to. Every container's gateway is its own veth.
    pub fn mac_behind(&self, port: Port) -> [u8; 6] {
        match port {
            Port::ContainerA => host_mac(self.a),
            Port::ContainerB => host_mac(self.b),
            Port::Outside => host_mac(system::ifindex("uplink")),
            Port::Tunnel => [0; 6],
        }
    }

    /// Sends a packet without watching for it.
    pub fn send(&self, from: Port, frame: &Frame) {
        let frame = Frame { to: self.mac_behind(from), ..frame.clone() };
        let bytes = if from == Port::Tunnel { frame.ip() } else { frame.ethernet() };
        system::write(&self.sockets[from as usize], &bytes);
    }

    /// Sends a TCP packet from outside that the kernel treats as several segments of this size.
    pub fn send_aggregated(&self, frame: &Frame, segment: u16) {
        let bytes = Frame { to: host_mac(self.uplink), ..frame.clone() }.ethernet();
        self.run(Port::Outside, move || system::send_aggregated("eth0", &bytes, segment));
    }

    /// Sends bytes from the IP header on, inside Geneve from the other node.
    pub fn send_inside(&self, vni: u32, ip: &[u8]) {
        let outer = Frame::geneve_of(Node::other_node(), Node::overlay(), vni, ip);
        system::write(&self.sockets[Port::Tunnel as usize], &outer.ip());
    }

    /// Sends a packet from outside with this VLAN tag, and returns where it comes out, if anywhere.
    pub fn send_tagged(&self, frame: &Frame, tag: u16) -> Option<(Port, Frame)> {
        let to = host_mac(system::ifindex("uplink"));
        let mut bytes = Frame { to, ..frame.clone() }.ethernet();
        let [high, low] = tag.to_be_bytes();
        bytes.splice(12..12, [0x81, 0x00, high, low]);
        system::write(&self.sockets[Port::Outside as usize], &bytes);
        self.watch(QUIET, 1).pop()
    }

    fn watch(&self, time: Duration, enough: usize) -> Vec<(Port, Frame)> {
        let end = Instant::now() + time;
        let fds: Vec<_> = self.sockets.iter().map(AsRawFd::as_raw_fd).collect();
        let mut seen = vec![];
        // The last pass begins after the end, so a stall of this thread hides no packet.
        let mut is_over = false;
        while seen.len() < enough && !is_over {
            is_over = Instant::now() >= end;
            for at in system::readable(&fds, end.saturating_duration_since(Instant::now())) {
                let Some(bytes) = system::read(&self.sockets[at]) else { continue };
                let frame = match PORTS[at] {
                    Port::Tunnel if is_ours(&bytes) => Frame::from_ip(&bytes),
                    Port::Tunnel => continue,
                    _ if is_ours(&bytes[14..]) => Frame::from_ethernet(&bytes),
                    _ => continue,
                };
                seen.push((PORTS[at], frame));
            }
        }
        seen
    }
}

/// Another uplink of a node, with the wire to a host.
pub struct Wire {
    /// The node's end.
    pub ifindex: u32,
    socket: OwnedFd,
    /// Its end is in there.
    _namespace: Namespace,
}

impl Wire {
    /// Sends a packet of the host to the node.
    pub fn send(&self, frame: &Frame) {
        let frame = Frame { to: host_mac(self.ifindex), ..frame.clone() };
        system::write(&self.socket, &frame.ethernet());
    }

    /// The next packet that reaches the host.
    ///
    /// # Panics
    ///
    /// When none comes.
    pub fn receive(&self) -> Frame {
        let end = Instant::now() + PATIENCE;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "nothing came out of the other uplink");
            system::readable(&[self.socket.as_raw_fd()], left);
            if let Some(bytes) = system::read(&self.socket).filter(|bytes| is_ours(&bytes[14..])) {
                return Frame::from_ethernet(&bytes);
            }
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The kernel removes them some time after their peers' namespaces; another node may be
        // created sooner.
        let _ = Command::new("ip").args(["link", "delete", "group", VETH_GROUP]).output();
    }
}

impl Default for Node {
    fn default() -> Node {
        Node::new()
    }
}

fn attach(tables: &mut Tables, program: &str, interfaces: &[&str]) -> Vec<SchedClassifierLink> {
    attach_at(TcAttachType::Ingress, tables, program, interfaces)
}

fn attach_at(
    kind: TcAttachType,
    tables: &mut Tables,
    program: &str,
    interfaces: &[&str],
) -> Vec<SchedClassifierLink> {
    let program = tables.program(program);
    let attach = |interface: &&str| {
        let interface = &std::ffi::CString::new(*interface).expect("a name");
        if SchedClassifier::query_tcx(interface, kind).is_err() {
            // Before Linux 6.6 programs are attached to a qdisc. Adding it fails if there is one;
            // without any, attaching fails.
            let _ = qdisc_add_clsact(interface);
        }
        let link = program.attach(interface, kind).expect("attached");
        program.take_link(link).expect("just made")
    };
    interfaces.iter().map(attach).collect()
}

fn add_address(address: IpAddr) {
    let (bits, nodad) = if address.is_ipv4() { (32, "") } else { (128, " nodad") };
    ip(&format!("address add {address}/{bits} dev eth0{nodad}"));
    system::wait_for_address(address);
}

/// Whether an IP packet is a test's and not the kernel's (listener reports, neighbour discovery).
fn is_ours(ip: &[u8]) -> bool {
    match ip[0] >> 4 {
        4 => matches!(ip[9], 1 | 6 | 17),
        6 => matches!(ip[6], 6 | 17) || ip[6] == 58 && matches!(ip[40], 1..=4 | 128 | 129),
        _ => false,
    }
}

/// Whether this is the kernel's own packet: not IP, or IPv6's listener reports and neighbour
/// discovery, which have special hop limits (RFC 3810, 5; RFC 4861, 4).
fn is_from_kernel(ip: &[u8]) -> bool {
    match ip.first().map(|byte| byte >> 4) {
        Some(4) => false,
        Some(6) => ip.len() > 40 && matches!(ip[6], 0 | 58) && matches!(ip[7], 1 | 255),
        _ => true,
    }
}

/// Creates a veth pair into a namespace, where its end is `eth0`, and a packet socket on that.
fn link(name: &str, namespace: &Namespace) -> (u32, OwnedFd) {
    ip(&format!(
        "link add {name} group {VETH_GROUP} type veth peer name eth0 netns {}",
        namespace.id
    ));
    let index = system::ifindex(name);
    let (host, local) = (text(host_mac(index)), text(local_mac(index)));
    let socket = namespace.run(move || {
        for scope in ["all", "default"] {
            // Missing where the kernel has no IPv6.
            let _ = fs::write(format!("/proc/sys/net/ipv6/conf/{scope}/disable_ipv6"), "1");
        }
        ip(&format!("link set eth0 address {local} up"));
        system::packet_socket("eth0").expect("a packet socket")
    });
    ip(&format!("link set {name} address {host} up"));
    (index, socket)
}

fn text(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}
