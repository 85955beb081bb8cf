//! The load of a task, which other nodes read from its SYN-ACKs.
use super::{Packet, Refusal, run::Run};

/// Offsets in TCP's header (RFC 9293, 3.1).
const CHECKSUM: usize = 16;
const URGENT_POINTER: usize = 18;
const OPTIONS: usize = 20;
/// First options of signed packets, which stay as they are: "no operation", digest (RFC 2385),
/// authentication (RFC 5925).
const SIGNED: [u8; 3] = [1, 19, 29];

impl Run<'_> {
    /// Writes the number of the task's open connections, with the new one, into its SYN-ACK.
    pub(crate) fn write_load(&self, packet: &mut Packet, task: u64) -> Result<(), Refusal> {
        let Some(stats) = self.memory.stats.get(&task).filter(|_| packet.accepts()) else {
            return Ok(());
        };
        let first = packet.load::<1>(packet.transport + OPTIONS);
        if first.is_ok_and(|[first]| SIGNED.contains(&first)) {
            return Ok(());
        }
        let open = i64::from(stats.accepted).saturating_add(1).clamp(1, u16::MAX.into()) as u16;
        let at = packet.transport + URGENT_POINTER;
        let before: [u8; 2] = packet.load(at)?;
        packet.adjust(packet.transport + CHECKSUM, &before, &open.to_be_bytes())?;
        packet.store(at, &open.to_be_bytes());
        Ok(())
    }

    /// Stores the load in the SYN-ACK of a published port's task, and removes it from the packet.
    pub(crate) fn take_load(&mut self, packet: &mut Packet, task: u64) -> Result<(), Refusal> {
        if !packet.accepts() {
            return Ok(());
        }
        self.read_load(packet, task)?;
        let at = packet.transport + URGENT_POINTER;
        let load: [u8; 2] = packet.load(at)?;
        if load != [0; 2] {
            packet.adjust(packet.transport + CHECKSUM, &load, &[0; 2])?;
            packet.store(at, &[0; 2]);
        }
        Ok(())
    }

    /// Stores the load in a SYN-ACK of another node's task.
    pub(crate) fn read_load(&mut self, packet: &Packet, task: u64) -> Result<(), Refusal> {
        if !packet.accepts() {
            return Ok(());
        }
        let open = u16::from_be_bytes(packet.load(packet.transport + URGENT_POINTER)?);
        if let Some(stats) = self.memory.stats.get_mut(&task).filter(|_| open != 0) {
            let others = i64::from(open).saturating_sub(stats.active);
            stats.others = others.clamp(0, u32::MAX.into()) as u32;
        }
        Ok(())
    }
}
