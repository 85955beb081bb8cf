//! Floating addresses: those that a container adds in the subnet of a bridge network, as keepalived
//! does. Its neighbours find them by ARP. For the host and the outside they become endpoints.
use aya_ebpf::{
    bindings::{BPF_EXIST, BPF_NOEXIST},
    macros::map,
    maps::HashMap,
};
use shoal_maps::{Endpoint, FLOATING, FloatingAddresses, MAX_CALLERS, MAX_FLOATING, MemberKey};

use crate::{
    maps::{ENDPOINTS, SPARSE, found},
    segment::{self, Frame},
};

#[map]
static FLOATING_ADDRESSES: HashMap<MemberKey, FloatingAddresses> =
    HashMap::with_max_entries(MAX_CALLERS, SPARSE);

/// Makes the source of the current [`Frame`] an address of its sender on this network, unless it is
/// assigned or the host's. The result has no meaning, but Linux 6.1 requires one.
#[unsafe(no_mangle)]
#[inline(never)]
pub(crate) extern "C" fn shoal_take_address(network: u64) -> u32 {
    let Some(frame) = Frame::current() else { return 0 };
    let mode = match found!(ENDPOINTS, &frame.source) {
        None => BPF_NOEXIST,
        Some(holder) if holder.flags & FLOATING == 0 => return 0,
        Some(holder)
            if holder.ifindex == frame.ifindex && segment::is_same(&holder.mac, &frame.from) =>
        {
            return 0;
        }
        Some(_) => BPF_EXIST,
    };
    if found!(NODE_ADDRESSES, &frame.source).is_some() || shoal_list_address(network) == 0 {
        return 0;
    }
    let Some(member) = segment::member(network, frame.ifindex) else { return 0 };
    let endpoint = Endpoint { mac: frame.from, flags: member.flags | FLOATING, ..*member };
    ENDPOINTS.insert(&frame.source, &endpoint, mode.into()).is_ok().into()
}

/// Adds the address to the sender's list, in place of the oldest one. Returns 0 if the sender has no
/// list.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_list_address(network: u64) -> u32 {
    let Some(frame) = Frame::current() else { return 0 };
    let Some(list) = FLOATING_ADDRESSES.get_ptr_mut(&MemberKey::new(network, frame.ifindex)) else {
        return 0;
    };
    // SAFETY: plain integers. If two CPUs add at once, one address is not listed. It then stays in
    // `ENDPOINTS` until another container takes it.
    let list = unsafe { &mut *list };
    let [first, second] = frame.source.halves();
    for listed in &list.addresses {
        let [a, b] = listed.halves();
        if (a ^ first) | (b ^ second) == 0 {
            return 1;
        }
    }
    let oldest = &mut list.addresses[list.added as usize % MAX_FLOATING];
    list.added = list.added.wrapping_add(1);
    if found!(ENDPOINTS, &*oldest)
        .is_some_and(|holder| holder.flags & FLOATING != 0 && holder.ifindex == frame.ifindex)
    {
        // Fails only if it is gone already.
        let _ = ENDPOINTS.remove(&*oldest);
    }
    *oldest = frame.source;
    1
}
