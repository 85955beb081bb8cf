//! The rule by which a container's packet passes the hooks `output` and `postrouting` like one of the
//! host. IPv6 has its destination in place of the next hop.
//!
//! ```text
//! table ip shoal_egress {
//!     chain prerouting {
//!         type filter hook prerouting priority -2147483647
//!         TAGGED @ll,0,8 1 meta pkttype set host dup to @ll,16,32 device @ll,64,32 drop
//!         TAGGED drop
//!     }
//! }
//! ```
//!
//! A copy that leaves by the loopback device comes back with its tag. It has a new link header, so the
//! first rule cannot match it.
use super::{
    COPYING_RULES, DELETE_TABLE, IPV4, IPV6, NEW_TABLE, PREROUTING_HOOK, PriorityTag, attribute,
    base_chain, connect, count_rules, discarding, diverting, equals, expression, has_tag, load,
    number, rule, transact,
};
use crate::{LinksError, has_ipv6};
use std::io;

pub(super) const TABLE: &[u8] = b"shoal_egress\0";
pub(super) const CHAIN: &[u8] = b"prerouting\0";
/// Before all rules of the operator, and before connection tracking.
const FIRST: i32 = i32::MIN + 1;
/// First byte of the link header that the programs write: that of a group's MAC address.
const GROUP: u8 = 1;

/// How the programs hand over a packet.
#[derive(Clone, Copy, Debug)]
pub struct EgressRule {
    /// Its tag.
    pub tag: PriorityTag,
    /// Offset of an IPv4 packet's next hop in the link header.
    pub next_hop_at: u32,
    /// The same for the index of the outgoing interface.
    pub interface_at: u32,
}

/// Adds the rule, or with `None` removes it, unless that is so already.
///
/// # Errors
/// When the kernel refuses, as without nftables or its expression `dup`.
pub fn set_egress_rule(wanted: Option<EgressRule>) -> Result<(), LinksError> {
    let mut families = [IPV4].into_iter().chain(has_ipv6().then_some(IPV6));
    families.try_for_each(|family| set(family, wanted)).map_err(LinksError::Firewall)
}

fn set(family: u8, wanted: Option<EgressRule>) -> io::Result<()> {
    let socket = connect()?;
    let found = count_rules(&socket, family, TABLE, CHAIN)?;
    let rules = if wanted.is_some() { COPYING_RULES } else { 0 };
    if found == rules {
        return Ok(());
    }
    tracing::debug!(family, found, wanted = rules, "replacing the firewall's rules for egress");
    let table = attribute(1, TABLE);
    let mut steps = vec![(NEW_TABLE, table.clone()), (DELETE_TABLE, table.clone())];
    if let Some(wanted) = wanted {
        let chain = base_chain(TABLE, CHAIN, b"filter\0", PREROUTING_HOOK, FIRST);
        steps.extend([
            (NEW_TABLE, table),
            chain,
            rule(TABLE, CHAIN, &sending(family, wanted)),
            rule(TABLE, CHAIN, &discarding(wanted.tag)),
        ]);
    }
    transact(&socket, family, &steps)
}

fn sending(family: u8, wanted: EgressRule) -> Vec<Vec<u8>> {
    const PACKET_TYPE: u32 = 19;
    const FOR_THIS_HOST: u8 = 0;
    const LINK_HEADER: u32 = 0;
    const NETWORK_HEADER: u32 = 1;
    let read = |register, header, at, bytes| {
        expression(
            "payload",
            &[number(1, register), number(2, header), number(3, at), number(4, bytes)],
        )
    };
    let actions = vec![
        read(1, LINK_HEADER, 0, 1),
        equals(&[GROUP]),
        // The kernel sends no ICMP error about a frame for a group.
        load(1, &[FOR_THIS_HOST]),
        expression("meta", &[number(2, PACKET_TYPE), number(3, 1)]),
        match family {
            IPV4 => read(1, LINK_HEADER, wanted.next_hop_at, 4),
            _ => read(1, NETWORK_HEADER, 24, 16),
        },
        read(2, LINK_HEADER, wanted.interface_at, 4),
    ];
    [has_tag(wanted.tag), actions, diverting()].concat()
}
