//! The network that joins the hosts: a namespace with a bridge for the nodes, and routes to the
//! clients.

use crate::{Delay, Guardian, Host, Segment, address, address::ROUTER, delay::Link};
use anyhow::Context as _;

/// The bridge of the nodes' segment.
const BRIDGE: &str = "br0";

/// The namespace between the hosts. It routes between the two segments.
#[derive(Debug)]
pub(crate) struct Wire {
    pub(crate) host: Host,
}

impl Wire {
    pub(crate) fn start(guardian: &Guardian) -> anyhow::Result<Self> {
        let (v4, v6) = (Segment::Nodes.v4(ROUTER), Segment::Nodes.v6(ROUTER));
        // Otherwise a bridge takes the lowest MAC address of its ports, and changes it when a node boots
        // again. The other nodes would then send to the old one for the 8 s that Linux takes to notice.
        let mac = Segment::Nodes.mac(ROUTER.into());
        let script = format!(
            "echo 1 >/proc/sys/net/ipv4/ip_forward\n\
             echo 1 >/proc/sys/net/ipv6/conf/all/forwarding\n\
             ip link add {BRIDGE} address {mac} type bridge\n\
             off=/proc/sys/net/bridge; for call in iptables ip6tables arptables; do\n\
             [ ! -e $off/bridge-nf-call-$call ] || echo 0 >$off/bridge-nf-call-$call; done\n\
             ip link set {BRIDGE} up\n\
             ip address add {v4}/24 dev {BRIDGE}\n\
             ip address add {v6}/64 dev {BRIDGE} nodad"
        );
        Ok(Self { host: Host::start("wire", guardian, &script)? })
    }

    /// Connects a host by a veth pair. The host's end is `eth0`, the other end has the host's name.
    pub(crate) fn join(&self, host: &Host, segment: Segment, index: usize) -> anyhow::Result<()> {
        let port = host.name();
        let here = match segment {
            Segment::Nodes => format!("ip link set {port} master {BRIDGE} up"),
            // Each client has its own link. All links share the segment's router address.
            Segment::Clients => {
                let (v4, v6) = address(segment, index);
                format!(
                    "ip link set {port} up\n\
                     ip address add {}/32 dev {port}\n\
                     ip address add {}/128 dev {port} nodad\n\
                     ip route add {v4}/32 dev {port}\n\
                     ip route add {v6}/128 dev {port}",
                    segment.v4(ROUTER),
                    segment.v6(ROUTER)
                )
            }
        };
        let holder = host.holder();
        // A host keeps its Ethernet address after a boot, so that its neighbours' caches stay
        // valid.
        let mac = segment.mac(index);
        self.host.script(&format!(
            "ip link add {port} type veth peer name eth0 address {mac} netns {holder}\n{here}"
        ))?;
        let (v4, v6) = address(segment, index);
        let (gateway4, gateway6) = (segment.v4(ROUTER), segment.v6(ROUTER));
        host.script(&format!(
            "ip address add {v4}/24 dev eth0\n\
             ip address add {v6}/64 dev eth0 nodad\n\
             ip link set eth0 up\n\
             ip route add default via {gateway4}\n\
             ip -6 route add default via {gateway6}"
        ))
    }

    /// Removes the link of a host that was powered off.
    pub(crate) fn leave(&self, host: &Host) -> anyhow::Result<()> {
        self.host.script(&format!("ip link delete {}", host.name()))
    }

    /// Disconnects a host, or connects it again.
    pub(crate) fn set(&self, host: &Host, up: bool) -> anyhow::Result<()> {
        let state = if up { "up" } else { "down" };
        self.host
            .script(&format!("ip link set {} {state}", host.name()))
            .with_context(|| format!("cannot set the link of {} {state}", host.name()))
    }

    /// Stops or resumes all traffic on the nodes' segment.
    pub(crate) fn set_bridge(&self, up: bool) -> anyhow::Result<()> {
        let state = if up { "up" } else { "down" };
        self.host.script(&format!(
            "echo 1 >/proc/sys/net/ipv6/conf/{BRIDGE}/keep_addr_on_down\n\
             ip link set {BRIDGE} {state}"
        ))
    }

    /// Makes a host's link silently drop packets longer than `mtu` bytes.
    pub(crate) fn narrow(&self, host: &Host, mtu: u32) -> anyhow::Result<()> {
        self.host
            .script(&format!("ip link set {} mtu {mtu}", host.name()))
            .with_context(|| format!("cannot set a smaller MTU for the link of {}", host.name()))
    }

    /// Delays a host's packets in each direction, until the returned value is dropped.
    pub(crate) fn delay(&self, host: &Host, link: Link) -> anyhow::Result<Delay<'_>> {
        Delay::start(&self.host, BRIDGE, host.name(), link)
            .with_context(|| format!("cannot delay the link of {}", host.name()))
    }
}
