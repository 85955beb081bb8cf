//! Policies: which services may open connections to a task.
//!
//! Both the sender's and the receiver's node check, so that neither has to trust the other. Answers
//! are always allowed. For TCP only SYNs are checked, for ICMP only echo requests. With other
//! protocols, replies to a packet of a task with a policy are allowed for a limited time.
//!
//! Methods and paths are checked by the proxy of the caller's node. That node lets no other socket
//! open such a connection, and the receiver's node relies on it.
//!
//! A watched service has a policy that names nobody. What that would refuse is recorded, and allowed.
use aya_ebpf::{
    bindings::BPF_ANY,
    helpers::generated::bpf_skb_cgroup_id,
    macros::map,
    maps::{Array, PerCpuArray},
};
use shoal_maps::{
    ANY_PORT, AllowedKey, DropReason, Endpoint, ExpectedReplyKey, PROXY, ROUTED, SeenKey, SeenKind,
};

use crate::{
    Refusal, flows,
    maps::{EXPECTED_REPLY, found},
    packet::{Packet, Syn, TCP, UDP},
    ping, watch,
};

/// How long replies to a packet of a task with a policy are allowed, ns. This is Linux's timeout of
/// a UDP stream, `nf_conntrack_udp_timeout_stream`.
const REPLY_TIMEOUT: u64 = 120_000_000_000;
/// Minimum interval between two writes of an entry's time, ns.
const TOUCH_INTERVAL: u64 = 1_000_000_000;

/// Whether a packet opens a connection.
const NO: u32 = 0;
const YES: u32 = 1;
/// The protocol does not show it.
const UNKNOWN: u32 = 2;

/// Arguments of [`shoal_check_policy`]. The packet programs run with softirqs off, one at a time on
/// a CPU.
#[repr(C)]
struct PolicyCheck {
    allowed: AllowedKey,
    /// Key of the packet as a request, to which a reply is allowed.
    as_request: ExpectedReplyKey,
    /// Key of the request to which the packet may be the reply.
    as_reply: ExpectedReplyKey,
    /// Working memory.
    seen: SeenKey,
    now: u64,
    opens: u32,
    /// Whether the sender's and the receiver's service have a policy.
    sender: u32,
    receiver: u32,
    /// Whether the packet may be the proxy's.
    by_proxy: u32,
}

#[map]
static POLICY_CHECK: PerCpuArray<PolicyCheck> = PerCpuArray::with_max_entries(1, 0);
#[map]
static PROXY_CGROUP: Array<u64> = Array::with_max_entries(1, 0);

/// Whether the policy of a service allows connections from another.
#[inline(always)]
pub(crate) fn allows(service: u64, from: u64) -> bool {
    found!(ALLOWED, &AllowedKey { service, from }).is_some()
        || shoal_watch_sender(service, from) != 0
}

/// As [`shoal_watch_caller`], for the packet programs, which have no stack for its keys.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_watch_sender(service: u64, from: u64) -> u32 {
    let Some(check) = POLICY_CHECK.get_ptr_mut(0) else { return 0 };
    // SAFETY: this CPU's own entry, which no other program uses during this run.
    let check = unsafe { &mut *check };
    check.seen = SeenKey::of_peer(service, SeenKind::Caller, from, ANY_PORT);
    record_if_watched(check).into()
}

/// Records [`PolicyCheck::seen`], if its service is watched. Returns whether it is.
#[inline(always)]
fn record_if_watched(check: &mut PolicyCheck) -> bool {
    check.allowed = AllowedKey::watched(check.seen.service);
    let is_watched = found!(ALLOWED, &check.allowed).is_some();
    if is_watched {
        watch::record(&check.seen);
    }
    is_watched
}

/// Whether it allows them at a port. `by_proxy`: the connection's requests will be checked.
#[inline(always)]
pub(crate) fn allows_at(service: u64, from: u64, port: [u8; 2], by_proxy: bool) -> bool {
    let key = AllowedKey { service, from };
    found!(ALLOWED, &key).is_some()
        || found!(ALLOWED, &key.at(port)).is_some()
        || by_proxy && found!(ALLOWED, &key.by_proxy_at(port)).is_some()
        || shoal_watch_caller(service, from, u16::from_ne_bytes(port).into()) != 0
}

/// Records a caller and returns 1 if the service is watched. It takes no working memory, since a
/// packet program can interrupt a socket program.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_watch_caller(service: u64, from: u64, port: u32) -> u32 {
    if found!(ALLOWED, &AllowedKey::watched(service)).is_none() {
        return 0;
    }
    watch::record(&SeenKey::of_peer(service, SeenKind::Caller, from, (port as u16).to_ne_bytes()));
    1
}

/// Whether a packet of a local container was sent by a socket of the proxy.
#[inline(always)]
fn is_of_proxy(packet: &Packet<'_>) -> bool {
    // SAFETY: the packet is valid for the run of the program.
    let cgroup = unsafe { bpf_skb_cgroup_id(packet.skb()) };
    cgroup != 0 && PROXY_CGROUP.get(0) == Some(&cgroup)
}

/// Whether a packet belongs to a connection of an HTTP proxy to a task. Networks and policies have had their
/// say in the flags.
#[inline(always)]
pub(crate) fn is_proxied(packet: &Packet<'_>, sender: &Endpoint, receiver: &Endpoint) -> bool {
    let has = |endpoint: &Endpoint, flag: u32| endpoint.flags & flag != 0;
    packet.protocol == TCP
        && (has(sender, PROXY) && has(receiver, ROUTED)
            || has(sender, ROUTED) && has(receiver, PROXY) && !packet.fragment && !packet.opens())
}

/// Checks a packet between two tasks. Its addresses must be those of the tasks, not a VIP.
#[inline(always)]
pub(crate) fn check_policy(
    packet: &Packet<'_>,
    sender: &Endpoint,
    receiver: &Endpoint,
) -> Result<(), Refusal> {
    if sender.has_policy | receiver.has_policy == 0 || sender.task == receiver.task {
        return Ok(());
    }
    let opens = opens(packet)?;
    if opens == NO {
        return Ok(());
    }
    // An array's entry always exists, but the verifier requires the check.
    let check = POLICY_CHECK.get_ptr_mut(0).ok_or(Refusal::Drop(DropReason::Helper))?;
    // SAFETY: this CPU's own entry, which no other program uses during this run.
    let check = unsafe { &mut *check };
    check.allowed = AllowedKey { service: receiver.service, from: sender.service };
    check.as_request = ExpectedReplyKey {
        requester: packet.source,
        responder: packet.destination,
        from: packet.source_port,
        to: packet.destination_port,
        protocol: packet.protocol,
        pad: [0; 3],
    };
    check.as_reply = ExpectedReplyKey {
        requester: packet.destination,
        responder: packet.source,
        from: packet.destination_port,
        to: packet.source_port,
        protocol: packet.protocol,
        pad: [0; 3],
    };
    check.opens = opens;
    check.sender = sender.has_policy as u32;
    check.receiver = receiver.has_policy as u32;
    check.by_proxy =
        u32::from(packet.protocol == TCP && (sender.ifindex == 0 || is_of_proxy(packet)));
    if shoal_check_policy() == 0 { Err(DropReason::Denied.into()) } else { Ok(()) }
}

#[inline(always)]
fn opens(packet: &Packet<'_>) -> Result<u32, Refusal> {
    let opens = if packet.protocol == TCP {
        // The content of a fragment cannot be seen: it could hide a SYN.
        packet.fragment || packet.syn()? == Some(Syn::Request)
    } else if ping::is_icmp(packet) {
        packet.fragment || ping::is_request(packet)?
    } else {
        return Ok(UNKNOWN);
    };
    Ok(if opens { YES } else { NO })
}

/// Whether the policy allows the packet that [`POLICY_CHECK`] describes. The function is global, so
/// that the verifier checks it once and by itself.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn shoal_check_policy() -> u64 {
    let Some(check) = POLICY_CHECK.get_ptr_mut(0) else { return 0 };
    // SAFETY: as above.
    let check = unsafe { &mut *check };
    check.now = flows::now();
    let now = check.now;
    if check.sender != 0 && check.opens == UNKNOWN {
        let last = found!(EXPECTED_REPLY, &check.as_request);
        if last.is_none_or(|seen| now.saturating_sub(*seen) > TOUCH_INTERVAL) {
            // Fails only without memory. Then the next packet causes another attempt.
            let _ = EXPECTED_REPLY.insert(&check.as_request, &check.now, u64::from(BPF_ANY));
        }
    }
    if check.receiver == 0 || found!(ALLOWED, &check.allowed).is_some() {
        return 1;
    }
    check.seen =
        SeenKey::of_peer(check.allowed.service, SeenKind::Caller, check.allowed.from, ANY_PORT);
    if matches!(check.as_request.protocol, TCP | UDP) {
        let (pair, port) = (check.allowed, check.as_request.to);
        check.seen.port = port;
        check.allowed = pair.at(port);
        if found!(ALLOWED, &check.allowed).is_some() {
            return 1;
        }
        check.allowed = pair.by_proxy_at(port);
        if check.by_proxy != 0 && found!(ALLOWED, &check.allowed).is_some() {
            return 1;
        }
    }
    let last_request = || found!(EXPECTED_REPLY, &check.as_reply);
    let is_reply = check.opens == UNKNOWN
        && last_request().is_some_and(|seen| now.saturating_sub(*seen) < REPLY_TIMEOUT);
    u64::from(is_reply || record_if_watched(check))
}
