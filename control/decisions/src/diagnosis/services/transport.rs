//! Services whose published traffic bypasses the tunnel, although only the tunnel crosses NAT.
use super::Case;
use crate::relays::is_behind_nat;
use shoal_labels::TRANSPORT;
use shoal_model::{Fault, Finding, Transport};

impl Case<'_> {
    /// Any node counts, because each one receives traffic for a published port.
    pub(super) fn direct_across_nat(self) -> Option<Finding> {
        if self.state.service_config(&self.service.id).traffic.transport != Transport::Direct {
            return None;
        }
        let node = self.state.nodes.values().find(|node| is_behind_nat(node))?;
        let what = format!(
            "{TRANSPORT}=direct does not work across NAT, and {} connects from {} instead of its \
             advertised address",
            node.hostname(),
            node.status.addr
        );
        let name = self.service.name();
        let remedy =
            format!("use the tunnel: `shoal service update --label-rm {TRANSPORT} {name}`");
        Some(self.finding(Fault::DirectAcrossNat, None, what, remedy))
    }
}
