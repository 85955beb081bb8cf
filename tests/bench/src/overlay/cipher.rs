//! The cost of WireGuard's cipher alone. It shows how much CPU time remains for all other work.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// A full packet in a tunnel with an MTU of 1,420.
const PACKET: usize = 1_420;
const PACKETS: u64 = 20_000;

/// Returns the Gbit that are encrypted and decrypted per CPU second, packet by packet.
pub(super) fn gbit() -> anyhow::Result<f64> {
    let failed = |_| anyhow::anyhow!("the cipher refuses");
    let key = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &[7; 32]).map_err(failed)?);
    let mut packet = vec![7; PACKET];
    let start = processor_time();
    for number in 0..PACKETS {
        let nonce = || {
            let mut nonce = [0; 12];
            nonce[4..].copy_from_slice(&number.to_le_bytes());
            Nonce::assume_unique_for_key(nonce)
        };
        key.seal_in_place_append_tag(nonce(), Aad::empty(), &mut packet).map_err(failed)?;
        key.open_in_place(nonce(), Aad::empty(), &mut packet).map_err(failed)?;
        packet.truncate(PACKET);
    }
    let taken = processor_time().saturating_sub(start);
    Ok((PACKETS * PACKET as u64 * 8) as f64 / taken.as_secs_f64() / 1e9)
}

/// CPU time of this thread, so that other load on the machine does not count.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
