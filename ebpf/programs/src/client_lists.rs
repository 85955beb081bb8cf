//! Look-ups in the bans and in the services' lists of clients. The XDP program has this file, too.
//!
//! The functions that search are global, so that the verifier checks each once and by itself.
use aya_ebpf::{
    helpers::generated::bpf_ktime_get_coarse_ns,
    macros::map,
    maps::{Array, LpmTrie, lpm_trie::Key},
};
use shoal_maps::{
    Address, BanEnd, ClientBits, ClientKey, HAS_BANS, HAS_CLIENT_RULES, MAX_BAN_ENTRIES,
    MAX_CLIENT_RULES, MAX_NESTED_BANS, REFUSED,
};

#[map]
static CLIENT_LISTS: Array<u32> = Array::with_max_entries(shoal_maps::CLIENT_LISTS, 0);
#[map]
static BANS: LpmTrie<ClientBits, BanEnd> = LpmTrie::with_max_entries(MAX_BAN_ENTRIES, 0);
#[map]
static CLIENT_RULES: LpmTrie<ClientBits, u32> = LpmTrie::with_max_entries(2 * MAX_CLIENT_RULES, 0);

/// Whether there is any ban or rule. The kernel turns both look-ups into plain loads.
#[inline(always)]
pub(crate) fn exist() -> bool {
    has(HAS_BANS) || has(HAS_CLIENT_RULES)
}

#[inline(always)]
fn has(list: u32) -> bool {
    CLIENT_LISTS.get(list).is_some_and(|has| *has != 0)
}

/// 1 if the client with these [`Address::halves`] is banned, else 0.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn shoal_is_banned(first: u64, second: u64) -> u64 {
    if !has(HAS_BANS) {
        return 0;
    }
    let mut key = ClientKey::of_client(0, Address::of_halves([first, second]));
    for _ in 0..MAX_NESTED_BANS {
        let Some(ban) = BANS.get(for_trie(&key)) else { return 0 };
        // SAFETY: no arguments, no effects.
        if unsafe { bpf_ktime_get_coarse_ns() } < ban.until {
            return 1;
        }
        key.bits = ban.bits.wrapping_sub(1);
    }
    0
}

/// 1 if the list of a port's service or task refuses that client, else 0.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn shoal_is_refused(first: u64, second: u64, list: u64) -> u64 {
    if !has(HAS_CLIENT_RULES) {
        return 0;
    }
    let key = ClientKey::of_client(list, Address::of_halves([first, second]));
    u64::from(CLIENT_RULES.get(for_trie(&key)).is_some_and(|rule| *rule == REFUSED))
}

#[inline(always)]
pub(crate) fn for_trie(key: &ClientKey) -> &Key<ClientBits> {
    const { assert!(size_of::<ClientKey>() == size_of::<Key<ClientBits>>()) };
    // SAFETY: both are a `u32` and as many further bytes, without padding.
    unsafe { &*core::ptr::from_ref(key).cast() }
}
