//! Whether a NAT device may be on the path to a peer. Such a device forgets idle flows, and then
//! drops the peer's packets to this node. Keepalives prevent that, and are needed only there.

use std::net::IpAddr;

#[derive(Debug, Default)]
pub(crate) struct Nat {
    /// This node's address, as the peer sees it.
    seen: Option<IpAddr>,
    is_own: bool,
}

impl Nat {
    /// The peer has reported the source address of this node's datagrams. `source` returns the
    /// address from which they leave.
    pub(crate) fn set_seen_address(
        &mut self,
        seen: IpAddr,
        source: impl FnOnce() -> Option<IpAddr>,
    ) {
        if self.seen != Some(seen) {
            *self = Nat { seen: Some(seen), is_own: source() == Some(seen) };
        }
    }

    /// True if the peer sees another address.
    pub(crate) fn is_found(&self) -> bool {
        self.seen.is_some() && !self.is_own
    }

    /// True if the peer sees this node's own address.
    pub(crate) fn is_ruled_out(&self) -> bool {
        self.is_own
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nat_is_ruled_out_only_while_both_ends_see_the_same_address() {
        let [own, other] =
            ["192.0.2.1", "198.51.100.1"].map(|text| text.parse::<IpAddr>().unwrap());
        let mut nat = Nat::default();
        assert!(!nat.is_ruled_out(), "the peer has reported nothing yet");
        nat.set_seen_address(own, || Some(own));
        assert!(nat.is_ruled_out());
        nat.set_seen_address(own, || panic!("the address has not changed"));
        nat.set_seen_address(other, || Some(own));
        assert!(!nat.is_ruled_out());
        nat.set_seen_address(own, || None);
        assert!(!nat.is_ruled_out(), "there is no route any more");
    }
}
