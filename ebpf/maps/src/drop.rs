//! Why a packet was dropped.

/// Entries of map `DROP_COUNTS`. With room to spare, a new reason needs no new layout.
pub const MAX_DROP_REASONS: u32 = 32;

/// Index into map `DROP_COUNTS` (per-CPU array of `u64`).
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DropReason {
    /// Too short, or lengths that contradict each other.
    Malformed = 0,
    /// Neither IPv4 nor IPv6.
    NotIp = 1,
    /// The source address is not the container's own, or not the peer's.
    SpoofedSource = 2,
    /// The destination is in no network of the sender.
    OtherNetwork = 3,
    /// No endpoint and no VIP has this address.
    NoEndpoint = 4,
    /// The VIP has no backend.
    NoBackend = 5,
    /// An encapsulated packet made by a container, or for a task that is not here.
    BadEncapsulation = 6,
    /// Belongs to no flow. A TCP segment was answered by a reset.
    NoFlow = 7,
    /// A fragment that the programs cannot handle, mostly because its ports are unknown.
    Fragment = 8,
    /// A kernel helper refused (no room for a header, redirect failed).
    Helper = 9,
    /// Not an error: a backend's refusal withheld from a client that used its VIP, because the
    /// connection is being tried at another backend.
    Retried = 10,
    /// Does not fit the tunnel or the outgoing interface; its sender got an ICMP error with the MTU.
    TooBig = 11,
    /// The policy of the receiver's service does not allow the sender's service.
    Denied = 12,
    /// To an address outside the cluster, from a container whose networks are all internal.
    Internal = 13,
    /// To an address outside the cluster that cannot be reached. The protocol is not masqueraded,
    /// the address is not forwarded, there is no route, or the interface has no address.
    Unroutable = 14,
    /// Every port that was tried for a new flow is in use.
    NoPort = 15,
    /// To a published port, from a client that is banned.
    Banned = 16,
    /// To a published port, from a client that the list of its service or container refuses.
    ClientRefused = 17,
    /// Multicast or broadcast above its network's rate. Only the containers of this node got it.
    MulticastRate = 18,
    /// To an address outside the cluster that the list of the sender's service does not have.
    NotAllowed = 19,
    /// Not an error: a SYN or its refusal, while the connection waits for a backend.
    Waiting = 20,
    /// To an address outside the cluster, from a task whose exit is missing or cannot be used.
    NoExit = 21,
}

/// Every reason with its label in metrics.
pub const DROP_REASONS: [(DropReason, &str); 22] = [
    (DropReason::Malformed, "malformed"),
    (DropReason::NotIp, "not_ip"),
    (DropReason::SpoofedSource, "spoofed_source"),
    (DropReason::OtherNetwork, "other_network"),
    (DropReason::NoEndpoint, "no_endpoint"),
    (DropReason::NoBackend, "no_backend"),
    (DropReason::BadEncapsulation, "bad_encapsulation"),
    (DropReason::NoFlow, "no_flow"),
    (DropReason::Fragment, "fragment"),
    (DropReason::Helper, "helper"),
    (DropReason::Retried, "syn_retried"),
    (DropReason::TooBig, "too_big"),
    (DropReason::Denied, "denied"),
    (DropReason::Internal, "internal"),
    (DropReason::Unroutable, "unroutable"),
    (DropReason::NoPort, "no_port"),
    (DropReason::Banned, "banned"),
    (DropReason::ClientRefused, "client_refused"),
    (DropReason::MulticastRate, "multicast_rate"),
    (DropReason::NotAllowed, "not_allowed"),
    (DropReason::Waiting, "waiting"),
    (DropReason::NoExit, "no_exit"),
];
