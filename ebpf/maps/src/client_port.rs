//! The port by which a task sees a client of a published port. A client may use one port towards
//! several published addresses, and the task could not tell such connections apart.
use crate::{Address, Flow, FlowAction, client_hash, mix, state_flags};

/// Ports that a connection may have at its task, the client's own included.
const CANDIDATES: u32 = 6;
/// The same for TCP, whose ended connections keep their ports. The further ones have the other parity,
/// since Linux's clients take only even ports.
const TCP_CANDIDATES: u32 = 32;
/// The bit of a mask that changes the parity.
const PARITY: u8 = 0x80;
/// Ranks of a candidate. In TIME-WAIT the task may have a socket to which a new SYN looks old.
const OWN: u32 = 0;
const FREE: u32 = 1 << 16;
const TIME_WAIT: u32 = 2 << 16;
const TAKEN: u32 = 3 << 16;

/// Masks a client's port, or unmasks it. With a mask of zero the port stays as it is.
#[inline(always)]
pub const fn masked_port(port: [u8; 2], mask: u8) -> [u8; 2] {
    [port[0] ^ (mask & !PARITY), port[1] ^ (mask / PARITY)]
}

/// The `nth` mask for a client's port; the first is zero. The others are hashes of the published
/// address and port, so each packet determines them. The port stays in its half of the range and
/// never becomes zero.
#[inline(always)]
const fn port_mask(server: &Address, published: [u8; 2], client: [u8; 2], nth: u64) -> u8 {
    const MASKS: u64 = 126;
    // It has no factor in common with their number, so the masks differ.
    const STEP: u64 = 47;
    if nth == 0 {
        return 0;
    }
    let hash = mix(client_hash(server) ^ u16::from_be_bytes(published) as u64);
    let mask = ((hash % MASKS + (nth - 1) * STEP) % MASKS) as u8 + 1;
    let mask = if nth < CANDIDATES as u64 { mask } else { mask | PARITY };
    // The alternative is a valid mask, too.
    if u16::from_ne_bytes(masked_port(client, mask)) == 0 { mask ^ 0x7f } else { mask }
}

/// How well the `nth` candidate suits a connection: a rank, then `nth`, then its mask. The lowest
/// number wins. `wanted` is the flow of the connection's answers, and `holder` returns the flow of
/// the task's answers to a port of the client.
#[inline(always)]
pub fn rank_mask<'a>(
    wanted: &Flow,
    client: [u8; 2],
    opens: bool,
    nth: u32,
    holder: impl FnOnce([u8; 2]) -> Option<&'a Flow>,
) -> u32 {
    let mask = port_mask(&wanted.address, wanted.port, client, nth.into());
    let rank = match holder(masked_port(client, mask)) {
        Some(flow) if flow.action == FlowAction::MeshReply as u32 => {
            let flags = flow.state_flags;
            // With another mask it is a connection from another port of the client.
            let is_same = flow.established == mask
                && flow.port == wanted.port
                && flow.address == wanted.address;
            if is_same && !(opens && flags & state_flags::ENDING != 0) {
                OWN
            } else if is_same || flags & state_flags::RESET != 0 {
                FREE
            } else if flags & state_flags::BOTH_FIN == state_flags::BOTH_FIN {
                TIME_WAIT
            } else {
                TAKEN
            }
        }
        _ => FREE,
    };
    rank | nth << 8 | u32::from(mask)
}

/// Finds the mask that a connection has, or chooses one, by [`rank_mask`]. `None` if open connections
/// have the first candidates, and no further one is free. `any_masked` is whether any connection has got
/// a mask. If none has, a SYN cannot be one of theirs, and takes the first free candidate at once.
#[inline(always)]
pub fn choose_mask(
    is_tcp: bool,
    opens: bool,
    any_masked: bool,
    mut rank: impl FnMut(u32) -> u32,
) -> Option<u8> {
    let certain = if opens && !any_masked { TIME_WAIT } else { FREE };
    let mut best = TAKEN;
    for nth in 0..CANDIDATES {
        best = best.min(rank(nth));
        if best < certain {
            return Some(best as u8);
        }
    }
    let enough = if opens { TIME_WAIT } else { FREE };
    if is_tcp && best >= enough {
        for nth in CANDIDATES..TCP_CANDIDATES {
            let found = rank(nth);
            if found < enough {
                return Some(found as u8);
            }
        }
    }
    (best < TAKEN).then_some(best as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_masked_port_is_another_one_in_the_same_half_and_comes_back() {
        for host in 1..=64_u8 {
            let (address, nth) = (Address::v4([192, 0, 2, host]), 1 + u64::from(host) % 31);
            for port in 1..=u16::MAX {
                let client = port.to_be_bytes();
                let mask = port_mask(&address, [31, 144], client, nth);
                let masked = masked_port(client, mask);
                assert!(masked != client && masked != [0; 2] && (masked[0] ^ client[0]) < 0x80);
                assert_eq!(masked_port(masked, mask), client);
            }
        }
    }
}
