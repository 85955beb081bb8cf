//! What probes have found out about the host's firewall, and when they must be repeated.
use shoal_model::PortRange;
use std::time::{Duration, Instant};

/// Probes are repeated when the ports or the rules change, and after this time, since legacy iptables
/// gives no notice. A firewall may log each probe that it drops.
const PROBE_INTERVAL: Duration = Duration::from_secs(300);
/// The same while something is blocked, so that its finding ends soon.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(15);

/// Changes with the firewall's rules and the exits. firewalld closes all ports while it reloads, so a
/// result counts only if nothing has changed since its probes left.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Epoch(u64);

#[derive(Default)]
pub(crate) struct FirewallProbes {
    pub(crate) epoch: Epoch,
    pub(crate) ports: Option<ProbedPorts>,
    /// The interfaces of the main table's default routes, at which to look for a kill switch.
    pub(crate) exits: Vec<u32>,
    kill_switch: Option<ProbedExits>,
}

#[derive(Clone)]
pub(crate) struct ProbedPorts {
    pub(crate) at: Instant,
    pub(crate) published: Vec<PortRange>,
    pub(crate) closed: Vec<PortRange>,
}

struct ProbedExits {
    at: Instant,
    has_kill_switch: bool,
}

impl ProbedPorts {
    /// `is_legacy` tells whether the host has legacy iptables.
    pub(crate) fn holds_for(
        &self,
        published: &[PortRange],
        is_legacy: impl FnOnce() -> bool,
        now: Instant,
    ) -> bool {
        self.published == published
            && now < self.at + PROBE_INTERVAL
            && (self.closed.is_empty() || now < self.at + BLOCKED_INTERVAL || !is_legacy())
    }
}

impl FirewallProbes {
    pub(crate) fn handle_changed_rules(&mut self) {
        self.epoch.0 += 1;
        self.ports = None;
        self.kill_switch = None;
    }

    pub(crate) fn handle_exits(&mut self, exits: Vec<u32>) {
        if self.exits != exits {
            self.epoch.0 += 1;
            self.exits = exits;
            self.kill_switch = None;
        }
    }

    pub(crate) fn handle_ports(&mut self, began: Epoch, probed: ProbedPorts) {
        self.ports = (began == self.epoch).then_some(probed);
    }

    pub(crate) fn handle_kill_switch(&mut self, began: Epoch, has_kill_switch: bool, now: Instant) {
        self.kill_switch =
            (began == self.epoch).then_some(ProbedExits { at: now, has_kill_switch });
    }

    /// `None` if a probe is due.
    pub(crate) fn has_kill_switch(&self, now: Instant) -> Option<bool> {
        let ProbedExits { at, has_kill_switch } = *self.kill_switch.as_ref()?;
        let interval = if has_kill_switch { BLOCKED_INTERVAL } else { PROBE_INTERVAL };
        (now < at + interval).then_some(has_kill_switch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_ends_with_its_rules_or_after_some_time() {
        let now = Instant::now();
        let later = now + BLOCKED_INTERVAL;
        let mut probes = FirewallProbes::default();
        probes.handle_kill_switch(probes.epoch, true, now);
        assert_eq!(probes.has_kill_switch(now), Some(true));
        assert_eq!(probes.has_kill_switch(later), None);

        let published = vec![PortRange { udp: false, first: 80, last: 80 }];
        let probed =
            ProbedPorts { at: now, published: published.clone(), closed: published.clone() };
        assert!(probed.holds_for(&published, || false, later));
        assert!(!probed.holds_for(&published, || true, later));
        assert!(!probed.holds_for(&[], || false, now));

        let began = probes.epoch;
        probes.handle_changed_rules();
        probes.handle_ports(began, probed);
        assert!(probes.ports.is_none(), "the probes have met the earlier rules");
        assert_eq!(probes.has_kill_switch(now), None);
    }
}
