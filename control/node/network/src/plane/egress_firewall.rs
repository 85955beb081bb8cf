//! The host's firewall and containers' outgoing flows: keeps the rule by which they ask it, or else looks
//! for a kill switch that they go past.
use super::{
    Plane,
    firewall::{LEGACY_INTERVAL, PROBE_INTERVAL, UNKNOWN_V4},
};
use shoal_lb::{
    firewall_tags::{INTERFACE_AT, LEAVING, LEAVING_FRAGMENTABLE, NEXT_HOP_AT},
    has_kill_switch,
};
use shoal_links::{EgressRule, PriorityTag, set_egress_rule};
use std::{net::SocketAddrV4, time::Instant};

const RULE: EgressRule = EgressRule {
    tag: PriorityTag { mask: !LEAVING_FRAGMENTABLE, value: LEAVING },
    next_hop_at: NEXT_HOP_AT,
    interface_at: INTERFACE_AT,
};
/// No VPN has its server at this port, which kill switches would leave open.
const UNKNOWN_SERVER: SocketAddrV4 = SocketAddrV4::new(UNKNOWN_V4, 53_680);

/// What is known of the firewall's way out.
#[derive(Default)]
pub(super) struct EgressState {
    /// Why the rule cannot be added.
    pub(super) error: Option<String>,
    /// When a kill switch was looked for, and whether there was one.
    pub(super) probed: Option<(Instant, bool)>,
    /// The interfaces of the main table's default routes.
    exits: Vec<u32>,
}

impl Plane {
    /// Adds the rule where it is missing. Returns whether the programs are to ask the firewall. They are
    /// also after an error, since no packet may leave unasked.
    pub(super) fn update_egress_firewall(&self, exits: Vec<u32>) -> bool {
        let is_on = self.edge.firewall_egress == Some(true);
        let error = set_egress_rule(is_on.then_some(RULE)).err().filter(|_| is_on);
        let state = &mut self.firewall.lock().egress;
        state.error = error.map(|error| format!("{:#}", anyhow::Error::from(error)));
        if state.exits != exits {
            (state.exits, state.probed) = (exits, None);
        }
        is_on
    }

    /// Whether the host has a kill switch, and the operator has not chosen if containers obey it.
    pub(super) fn bypasses_kill_switch(&self) -> bool {
        // Before the first table the program that drops the probe may be missing.
        if self.edge.firewall_egress.is_some() || *self.completed.borrow() == 0 {
            return false;
        }
        let state = &mut self.firewall.lock().egress;
        let is_fresh = |&(at, found): &(Instant, bool)| {
            at.elapsed() < if found { LEGACY_INTERVAL } else { PROBE_INTERVAL }
        };
        if let Some((_, found)) = state.probed.filter(is_fresh) {
            return found;
        }
        let found =
            state.exits.iter().any(|exit| has_kill_switch(*exit, UNKNOWN_SERVER).unwrap_or(false));
        state.probed = Some((Instant::now(), found));
        found
    }
}
