//! Source addresses that a client outside the cluster cannot have. The host's own stack drops such
//! "martians", but packets for published ports do not reach it.
use shoal_maps::{Address, DropReason};

use crate::{Refusal, maps::found};

/// Refuses a client address that is invalid or belongs to the cluster. Called for the first packet
/// of a flow.
#[inline(always)]
pub(crate) fn check(source: &Address) -> Result<(), Refusal> {
    if is_martian(source) || found!(ENDPOINTS, source).is_some() || found!(VIPS, source).is_some() {
        return Err(DropReason::SpoofedSource.into());
    }
    Ok(())
}

/// "This network", loopback, multicast and broadcast (RFC 6890, 2.2.2); unspecified, loopback and
/// multicast (RFC 4291, 2.4). Linux accepts the reserved 240.0.0.0/4, and some clouds use it.
#[inline(always)]
fn is_martian(source: &Address) -> bool {
    let a = &source.0;
    if source.is_v4() {
        let is_broadcast = a[12] & a[13] & a[14] & a[15] == 255;
        return a[12] == 0 || a[12] == 127 || a[12] >> 4 == 14 || is_broadcast;
    }
    let high = u64::from_ne_bytes([a[0], a[1], a[2], a[3], a[4], a[5], a[6], a[7]]);
    let low = u64::from_be_bytes([a[8], a[9], a[10], a[11], a[12], a[13], a[14], a[15]]);
    a[0] == 0xff || high == 0 && low <= 1
}
