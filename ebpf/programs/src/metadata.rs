//! Keeps containers from link-local addresses and from the clouds' metadata services, if the operator
//! wants that.
use shoal_maps::{Address, DropReason, NO_LINK_LOCAL, RESOLVER_PORT, is_link_local_or_metadata};

use crate::{Refusal, egress, packet::Packet, route};

/// Checks a packet that is about to leave the host.
#[inline(always)]
pub(crate) fn check(packet: &Packet<'_>) -> Result<(), Refusal> {
    let [first, second] = packet.destination.halves();
    let port = u16::from_ne_bytes(packet.destination_port).into();
    if egress::masquerade()?.flags & NO_LINK_LOCAL != 0
        && shoal_is_closed_metadata(first, second, port) != 0
    {
        return Err(DropReason::Internal.into());
    }
    Ok(())
}

/// Takes the [`Address::halves`] of the destination. Global, so that the verifier checks it once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_is_closed_metadata(first: u64, second: u64, port: u32) -> u32 {
    let address = Address::of_halves([first, second]);
    if !is_link_local_or_metadata(&address) {
        return 0;
    }
    // On Google Cloud and Azure, the same address is the host's resolver.
    let is_query = (port as u16).to_ne_bytes() == RESOLVER_PORT && route::is_resolver(&address);
    (!is_query).into()
}
