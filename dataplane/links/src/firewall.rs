//! Shoal's rules in nftables, by which a packet that the host's firewall has admitted comes back to the
//! eBPF programs. In the words of `nft`, with the like for IPv6:
//!
//! ```text
//! table ip shoal {
//!     chain input {
//!         type filter hook input priority 2147483646
//!         TAGGED iif != lo dup to 127.0.0.1 device lo drop
//!         TAGGED drop
//!     }
//!     chain reassembly { meta l4proto udp tproxy to :1 }
//!     chain precedence { type nat hook prerouting priority -110; TAGGED dnat to ip daddr }
//! }
//! ```
//!
//! A copy keeps its tag, and reaches the chain again if the loopback device has lost its program. The first
//! rule must not match it, or one packet would circle for ever. The second rule drops it.
//!
//! Only IPv4 has the last two chains. No packet reaches the second one. Its rule makes netfilter reassemble
//! datagrams, as connection tracking does at a higher cost. The kernel sets "don't fragment" in a copy,
//! and then drops the copy of a datagram that was reassembled in any other way. The third chain is there on request. It
//! translates the destination to itself, after which no other rule can.
//!
//! The messages are those of `include/uapi/linux/netfilter/nf_tables.h`. The crates for them need a
//! library in C or are under the GPL.
mod egress;

pub use egress::{EgressRule, set_egress_rule};

use crate::{
    LinksError, has_ipv6,
    messages::{HEADER, attribute, read_answers},
};
use netlink_packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REQUEST};
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_NETFILTER};
use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, Ipv6Addr},
};

const TABLE: &[u8] = b"shoal\0";
const INPUT: &[u8] = b"input\0";
const REASSEMBLY: &[u8] = b"reassembly\0";
const PRECEDENCE: &[u8] = b"precedence\0";
/// Before the usual rules that translate destinations.
const BEFORE_NAT: i32 = -110;
/// After all rules of the operator, and before connection tracking would record the packet.
const LAST: i32 = i32::MAX - 1;

/// `NFPROTO_*`.
const IPV4: u8 = 2;
const IPV6: u8 = 10;
/// Types of messages.
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const SUBSYSTEM: u16 = 10;
const NEW_TABLE: u16 = SUBSYSTEM << 8;
const DELETE_TABLE: u16 = SUBSYSTEM << 8 | 2;
const NEW_CHAIN: u16 = SUBSYSTEM << 8 | 3;
const DELETE_CHAIN: u16 = SUBSYSTEM << 8 | 5;
const NEW_RULE: u16 = SUBSYSTEM << 8 | 6;
const GET_RULE: u16 = SUBSYSTEM << 8 | 7;
/// `NF_INET_PRE_ROUTING`, `NF_INET_LOCAL_IN`.
const PREROUTING_HOOK: u32 = 0;
const INPUT_HOOK: u32 = 1;
/// The loopback device's index in every namespace (`LOOPBACK_IFINDEX`).
const LOOPBACK: u32 = 1;
/// Rules in a chain that makes copies. A chain with another number is replaced, such as that of a
/// release up to 0.6.0, whose single rule matches its own copies.
const COPYING_RULES: usize = 2;

/// A packet's priority has `value` in the bits of `mask`.
#[derive(Clone, Copy, Debug)]
pub struct PriorityTag {
    /// The bits that count.
    pub mask: u32,
    /// Their value.
    pub value: u32,
}

/// Adds the rules for packets with a tag, or with `None` removes them, unless that is so already.
/// Blocks for some milliseconds if it changes anything.
///
/// # Errors
/// When the kernel refuses, as without nftables or its expression `dup`.
pub fn set_firewall_rules(tag: Option<PriorityTag>) -> Result<(), LinksError> {
    let mut families = [IPV4].into_iter().chain(has_ipv6().then_some(IPV6));
    families.try_for_each(|family| set(family, tag)).map_err(LinksError::Firewall)
}

/// Keeps the host's NAT from packets with a tag, or with `None` no longer, after
/// [`set_firewall_rules`]. That turns connection tracking on, so it is for hosts that have NAT anyway.
///
/// # Errors
/// When the kernel refuses.
pub fn set_precedence_over_nat(tag: Option<PriorityTag>) -> Result<(), LinksError> {
    let set = || {
        let socket = connect()?;
        if count_rules(&socket, IPV4, TABLE, PRECEDENCE)? == usize::from(tag.is_some()) {
            return Ok(());
        }
        let named = [attribute(1, TABLE), attribute(3, PRECEDENCE)].concat();
        let new = base_chain(TABLE, PRECEDENCE, b"nat\0", PREROUTING_HOOK, BEFORE_NAT);
        let mut steps = vec![new.clone(), (DELETE_CHAIN, named)];
        steps.extend(
            tag.into_iter().flat_map(|tag| [new.clone(), rule(TABLE, PRECEDENCE, &keeping(tag))]),
        );
        transact(&socket, IPV4, &steps)
    };
    set().map_err(LinksError::Firewall)
}

/// A set of Shoal's rules.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RuleSet {
    /// The rules of [`set_firewall_rules`].
    PublishedPorts,
    /// The one of [`set_precedence_over_nat`].
    Precedence,
    /// Those of [`set_egress_rule`].
    Egress,
}

impl RuleSet {
    /// All sets, each after those that it needs.
    pub const ALL: [RuleSet; 3] = [Self::PublishedPorts, Self::Precedence, Self::Egress];
}

/// Lists the sets that the firewall has rules of, and whether each is complete.
///
/// # Errors
/// When the kernel refuses, as without nftables.
pub fn firewall_rules() -> Result<BTreeMap<RuleSet, bool>, LinksError> {
    let both: &[u8] = if has_ipv6() { &[IPV4, IPV6] } else { &[IPV4] };
    let socket = connect().map_err(LinksError::Firewall)?;
    let mut present = BTreeMap::new();
    for set in RuleSet::ALL {
        let count = |families: &[u8], table, chain| -> Result<Vec<usize>, LinksError> {
            let counts = families.iter().map(|family| count_rules(&socket, *family, table, chain));
            counts.collect::<io::Result<_>>().map_err(LinksError::Firewall)
        };
        let (counts, wanted) = match set {
            RuleSet::PublishedPorts => (count(both, TABLE, INPUT)?, COPYING_RULES),
            RuleSet::Precedence => (count(&[IPV4], TABLE, PRECEDENCE)?, 1),
            RuleSet::Egress => (count(both, egress::TABLE, egress::CHAIN)?, COPYING_RULES),
        };
        if counts.iter().any(|count| *count > 0) {
            present.insert(set, counts.iter().all(|count| *count == wanted));
        }
    }
    Ok(present)
}

fn set(family: u8, tag: Option<PriorityTag>) -> io::Result<()> {
    let socket = connect()?;
    let found = count_rules(&socket, family, TABLE, INPUT)?;
    let wanted = if tag.is_some() { COPYING_RULES } else { 0 };
    if found == wanted {
        return Ok(());
    }
    tracing::debug!(family, found, wanted, "replacing the firewall's rules for published ports");
    let table = attribute(1, TABLE);
    // Only a table that exists can be deleted.
    let mut steps = vec![(NEW_TABLE, table.clone()), (DELETE_TABLE, table.clone())];
    let Some(tag) = tag else { return transact(&socket, family, &steps) };
    let input = base_chain(TABLE, INPUT, b"filter\0", INPUT_HOOK, LAST);
    steps.extend([
        (NEW_TABLE, table.clone()),
        input,
        rule(TABLE, INPUT, &returning(family, tag)),
        rule(TABLE, INPUT, &discarding(tag)),
    ]);
    transact(&socket, family, &steps)?;
    if family == IPV4 {
        let chain = [table, attribute(3, REASSEMBLY)].concat();
        // Without the module nft_tproxy, only a flow's first datagram must not be fragmented.
        let _ = transact(
            &socket,
            family,
            &[(NEW_CHAIN, chain), rule(TABLE, REASSEMBLY, &reassembling())],
        );
    }
    Ok(())
}

fn connect() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    Ok(socket)
}

fn count_rules(socket: &Socket, family: u8, table: &[u8], chain: &[u8]) -> io::Result<usize> {
    let of_chain = [attribute(1, table), attribute(2, chain)].concat();
    socket.send(&message(GET_RULE, NLM_F_DUMP, family, &of_chain), 0)?;
    let mut count = 0;
    read_answers(socket, |_| count += 1)?;
    Ok(count)
}

fn base_chain(table: &[u8], name: &[u8], kind: &[u8], hook: u32, priority: i32) -> (u16, Vec<u8>) {
    let hook = nested(4, &[number(1, hook), attribute(2, &priority.to_be_bytes())]);
    (NEW_CHAIN, [attribute(1, table), attribute(3, name), hook, attribute(7, kind)].concat())
}

fn rule(table: &[u8], chain: &[u8], expressions: &[Vec<u8>]) -> (u16, Vec<u8>) {
    (NEW_RULE, [attribute(1, table), attribute(2, chain), nested(4, expressions)].concat())
}

/// Expressions that end a rule unless the packet has the tag. The attributes of an expression begin
/// with its registers.
fn has_tag(PriorityTag { mask, value }: PriorityTag) -> Vec<Vec<u8>> {
    const PRIORITY: u32 = 2;
    let data = |kind, value: u32| nested(kind, &[attribute(1, &value.to_ne_bytes())]);
    vec![
        expression("meta", &[number(1, 1), number(2, PRIORITY)]),
        expression(
            "bitwise",
            &[number(1, 1), number(2, 1), number(3, 4), data(4, mask), data(5, 0)],
        ),
        equals(&value.to_ne_bytes()),
    ]
}

fn returning(family: u8, tag: PriorityTag) -> Vec<Vec<u8>> {
    let loopback = match family {
        IPV4 => Ipv4Addr::LOCALHOST.octets().to_vec(),
        _ => Ipv6Addr::LOCALHOST.octets().to_vec(),
    };
    let target = vec![load(1, &loopback), load(2, &LOOPBACK.to_ne_bytes())];
    [has_tag(tag), is_not_from_loopback(), target, diverting()].concat()
}

/// Expressions that end a rule if the packet came by the loopback device.
fn is_not_from_loopback() -> Vec<Vec<u8>> {
    const INCOMING_INTERFACE: u32 = 4;
    const NOT_EQUAL: u32 = 1;
    let loopback = nested(3, &[attribute(1, &LOOPBACK.to_ne_bytes())]);
    vec![
        expression("meta", &[number(1, 1), number(2, INCOMING_INTERFACE)]),
        expression("cmp", &[number(1, 1), number(2, NOT_EQUAL), loopback]),
    ]
}

/// Drops a packet with the tag.
fn discarding(tag: PriorityTag) -> Vec<Vec<u8>> {
    [has_tag(tag), vec![drop_verdict()]].concat()
}

/// Sends a copy to the address in register 1 and the interface in register 2, and drops the packet.
fn diverting() -> Vec<Vec<u8>> {
    vec![expression("dup", &[number(1, 1), number(2, 2)]), drop_verdict()]
}

fn drop_verdict() -> Vec<u8> {
    let drop = nested(2, &[nested(2, &[number(1, 0)])]);
    expression("immediate", &[number(1, 0), drop])
}

/// Loads the destination, the 4 bytes at 16 of the network header, and translates to it.
fn keeping(tag: PriorityTag) -> Vec<Vec<u8>> {
    const DESTINATION_NAT: u32 = 1;
    let actions = vec![
        expression("payload", &[number(1, 1), number(2, 1), number(3, 16), number(4, 4)]),
        expression("nat", &[number(1, DESTINATION_NAT), number(2, IPV4.into()), number(3, 1)]),
    ];
    [has_tag(tag), actions].concat()
}

/// `nft` reads a saved rule with `tproxy` only if it names a protocol.
fn reassembling() -> Vec<Vec<u8>> {
    const PROTOCOL: u32 = 16;
    const UDP: u8 = 17;
    vec![
        expression("meta", &[number(1, 1), number(2, PROTOCOL)]),
        equals(&[UDP]),
        load(1, &1_u16.to_be_bytes()),
        expression("tproxy", &[number(1, IPV4.into()), number(3, 1)]),
    ]
}

/// Ends the rule unless register 1 has these bytes.
fn equals(bytes: &[u8]) -> Vec<u8> {
    expression("cmp", &[number(1, 1), number(2, 0), nested(3, &[attribute(1, bytes)])])
}

fn load(register: u32, bytes: &[u8]) -> Vec<u8> {
    expression("immediate", &[number(1, register), nested(2, &[attribute(1, bytes)])])
}

fn expression(name: &str, attributes: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[attribute(1, &[name.as_bytes(), &[0]].concat()), nested(2, attributes)])
}

fn number(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    const NESTED: u16 = 1 << 15;
    attribute(kind | NESTED, &attributes.concat())
}

fn message(kind: u16, flags: u16, family: u8, attributes: &[u8]) -> Vec<u8> {
    let length = (HEADER + 4 + attributes.len()) as u32;
    let subsystem = if kind == BATCH_BEGIN || kind == BATCH_END { SUBSYSTEM } else { 0 };
    let header =
        [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &(flags | NLM_F_REQUEST).to_ne_bytes()];
    [&header.concat()[..], &[0; 8], &[family, 0], &subsystem.to_be_bytes(), attributes].concat()
}

/// Makes all changes or none. The kernel answers the first one that fails, or else the last one.
fn transact(socket: &Socket, family: u8, steps: &[(u16, Vec<u8>)]) -> io::Result<()> {
    let mut batch = message(BATCH_BEGIN, 0, 0, &[]);
    for (index, (kind, attributes)) in steps.iter().enumerate() {
        let answered = if index + 1 == steps.len() { NLM_F_ACK } else { 0 };
        let creates = if [DELETE_TABLE, DELETE_CHAIN].contains(kind) {
            0
        } else {
            NLM_F_CREATE | NLM_F_APPEND
        };
        batch.extend(message(*kind, answered | creates, family, attributes));
    }
    batch.extend(message(BATCH_END, 0, 0, &[]));
    socket.send(&batch, 0)?;
    read_answers(socket, |_| ())
}
