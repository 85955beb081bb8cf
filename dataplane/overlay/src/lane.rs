//! The lane: eBPF programs encrypt and decrypt short TCP segments, so that no thread is woken for them
//! (`docs/design/lane.md`).
//!
//! One [thread](thread::LaneThread) makes the programs' sessions and renews their leases. The engine
//! owns it and ends it with a message. That removes the programs and overwrites their keys.

pub(crate) mod message;
pub(crate) mod programs;
pub(crate) mod routes;
mod sender;
mod system;
pub(crate) mod thread;

/// Whether short packets to a peer can take the lane. If not, the engine carries them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LaneState {
    /// This node has it switched off, or uses the kernel's WireGuard.
    #[default]
    Off,
    /// This node's kernel has refused the programs.
    Unsupported,
    /// Neither traffic nor a check has tried it yet.
    Untried,
    /// It worked when it was tried last.
    Ready,
    /// The peer has no lane.
    PeerLacks,
    /// Its datagrams do not arrive as those of the engine do.
    Blocked,
    /// One of the nodes has no room for another session.
    Full,
}

impl LaneState {
    /// The name under which it is reported.
    pub fn name(self) -> &'static str {
        match self {
            LaneState::Off => "off",
            LaneState::Unsupported => "unsupported",
            LaneState::Untried => "untried",
            LaneState::Ready => "ready",
            LaneState::PeerLacks => "peer-lacks",
            LaneState::Blocked => "blocked",
            LaneState::Full => "full",
        }
    }
}
