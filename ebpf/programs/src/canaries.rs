//! Keeps a caller away from the canaries whose policies reject it. TCP would fall back to another
//! backend, but the canary's share of UDP would be lost.
use shoal_maps::{Address, AllowedKey, BackendKey, MAX_SUBSETS, Vip};

use crate::{balance, maps::found};

/// The subsets of a VIP whose policies reject the service `from` at a port, one bit for each.
#[inline(always)]
pub(crate) fn closed_to(address: &Address, vip: &Vip, from: u64, port: [u8; 2]) -> u8 {
    if vip.has_options == 0 || vip.choice.subsets[0].count == vip.count {
        return 0;
    }
    let [first, second] = address.halves();
    shoal_closed_subsets(first, second, from, u16::from_ne_bytes(port).into()) as u8
}

/// Global, so that the verifier checks it once and by itself. Such a function takes only numbers.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_closed_subsets(first: u64, second: u64, from: u64, port: u32) -> u32 {
    let Some(vip) = found!(VIPS, &Address::of_halves([first, second])) else { return 0 };
    let port = (port as u16).to_ne_bytes();
    let mut closed = 0;
    for index in 1..MAX_SUBSETS {
        let subset = &vip.choice.subsets[index];
        if subset.count != 0 && rejects(vip, subset.first, from, port) {
            closed |= 1 << index;
        }
    }
    closed
}

/// All backends of a subset belong to one service, so one slot stands for all.
#[inline(always)]
fn rejects(vip: &'static Vip, slot: u32, from: u64, port: [u8; 2]) -> bool {
    let mut key = BackendKey { service: 0, network: 0, group: 0, pad: 0 };
    let Some(backend) = balance::backend(vip, slot, &mut key) else { return false };
    let Some(canary) = found!(ENDPOINTS, &backend.address) else { return false };
    let pair = AllowedKey { service: canary.service, from };
    canary.has_policy != 0
        && found!(ALLOWED, &pair).is_none()
        && found!(ALLOWED, &pair.at(port)).is_none()
        && found!(ALLOWED, &AllowedKey::watched(canary.service)).is_none()
}
