//! The host's firewall and containers' outgoing flows: the rule by which they ask it, and the search
//! for a kill switch that they go past without it.
use super::{Plane, firewall::UNKNOWN_V4};
use shoal_lb::{
    firewall_tags::{INTERFACE_AT, LEAVING, LEAVING_FRAGMENTABLE, NEXT_HOP_AT},
    has_kill_switch,
};
use shoal_links::{EgressRule, PriorityTag};
use std::{net::SocketAddrV4, time::Instant};

pub(super) const RULE: EgressRule = EgressRule {
    tag: PriorityTag { mask: !LEAVING_FRAGMENTABLE, value: LEAVING },
    next_hop_at: NEXT_HOP_AT,
    interface_at: INTERFACE_AT,
};
/// No VPN has its server at this port, which kill switches would leave open.
const UNKNOWN_SERVER: SocketAddrV4 = SocketAddrV4::new(UNKNOWN_V4, 53_680);

impl Plane {
    /// Sets the interfaces at which to look for a kill switch.
    pub(super) fn set_exits(&self, exits: Vec<u32>) {
        self.core.change(|state| state.firewall.handle_exits(exits));
    }

    /// Whether the host has a kill switch, and the operator has not chosen if containers obey it.
    pub(super) fn bypasses_kill_switch(&self) -> bool {
        // Before the first table the program that drops the probe may be missing.
        if self.edge.firewall_egress.is_some() || self.core.read().completed == 0 {
            return false;
        }
        let state = self.core.read();
        if let Some(found) = state.firewall.has_kill_switch(Instant::now()) {
            return found;
        }
        let began = state.firewall.epoch;
        let exits = state.firewall.exits.clone();
        drop(state);
        let found =
            exits.iter().any(|exit| has_kill_switch(*exit, UNKNOWN_SERVER).unwrap_or(false));
        self.core.change(|state| state.firewall.handle_kill_switch(began, found, Instant::now()));
        found
    }
}
