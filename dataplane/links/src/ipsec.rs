//! The host's policies of IPsec. They apply within its IP stack, which containers' packets do not pass.
//!
//! The messages are those of `include/uapi/linux/xfrm.h`.
use crate::messages::{attributes, read_answers};
use ipnetwork::IpNetwork;
use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST};
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_XFRM};
use std::{collections::BTreeMap, io, net::IpAddr};

/// `XFRM_MSG_GETPOLICY`.
const GET_POLICY: u16 = 0x15;
/// Bytes of `struct xfrm_userpolicy_info`.
const POLICY: usize = 168;
/// `XFRM_POLICY_OUT`.
const OUTGOING: u8 = 1;
/// `XFRMA_TMPL`: how the packets are encrypted.
const TEMPLATES: u16 = 5;
/// `XFRMA_MARK`, `XFRMA_IF_ID`: the policy belongs to an interface, which encrypts containers' packets, too.
const OF_INTERFACE: [u16; 2] = [21, 31];

/// A policy for outgoing packets of all protocols.
#[derive(Clone, Copy)]
struct Policy {
    from: IpNetwork,
    to: IpNetwork,
    /// The lowest one applies.
    priority: u32,
    lets_pass: bool,
}

/// Destinations of the policies for packets from one of these addresses, and whether packets to them
/// must be encrypted. The longest prefix counts. Asks in the calling thread's network namespace.
pub fn ipsec_destinations(own: &[IpAddr]) -> BTreeMap<IpNetwork, bool> {
    // A kernel that cannot list policies has none.
    let mut all = policies().unwrap_or_default();
    all.retain(|policy| own.iter().any(|address| policy.from.contains(*address)));
    let (passing, encrypting): (Vec<Policy>, _) = all.iter().partition(|policy| policy.lets_pass);
    let mut found: BTreeMap<_, _> = encrypting.iter().map(|policy| (policy.to, true)).collect();
    for exception in passing {
        let around = |policy: &&Policy| {
            policy.to.contains(exception.to.ip()) && policy.to.prefix() <= exception.to.prefix()
        };
        let first = encrypting.iter().filter(around).map(|policy| policy.priority).min();
        if first.is_some_and(|first| exception.priority < first) {
            found.insert(exception.to, false);
        }
    }
    found
}

fn policies() -> io::Result<Vec<Policy>> {
    let socket = Socket::new(NETLINK_XFRM)?;
    let flags = (NLM_F_REQUEST | NLM_F_DUMP).to_ne_bytes();
    let request = [&16_u32.to_ne_bytes()[..], &GET_POLICY.to_ne_bytes(), &flags, &[0; 8]].concat();
    socket.send_to(&request, &SocketAddr::new(0, 0), 0)?;
    let mut all = Vec::new();
    read_answers(&socket, |body| all.extend(policy(body)))?;
    Ok(all)
}

fn policy(body: &[u8]) -> Option<Policy> {
    let (fixed, rest) = body.split_first_chunk::<POLICY>()?;
    let [protocol, direction, blocks] = [fixed[44], fixed[160], fixed[161]];
    let has = |kinds: &[u16]| attributes(rest).any(|kind| kinds.contains(&kind));
    if direction != OUTGOING || protocol != 0 || has(&OF_INTERFACE) {
        return None;
    }
    let is_v4 = i32::from(u16::from_ne_bytes([fixed[40], fixed[41]])) == libc::AF_INET;
    let network = |address: &[u8], length| {
        let address: IpAddr = match is_v4 {
            true => (*address.first_chunk::<4>()?).into(),
            false => (*address.first_chunk::<16>()?).into(),
        };
        IpNetwork::new(IpNetwork::new(address, length).ok()?.network(), length).ok()
    };
    Some(Policy {
        from: network(&fixed[16..], fixed[43])?,
        to: network(fixed, fixed[42])?,
        priority: u32::from_ne_bytes(*fixed[152..].first_chunk()?),
        lets_pass: blocks == 0 && !has(&[TEMPLATES]),
    })
}
