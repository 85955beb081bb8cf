//! Reading the events that the programs report.
use std::mem::offset_of;

use aya::{
    maps::{Array, PerCpuArray, PerCpuValues, RingBuf},
    util::nr_cpus,
};
use shoal_maps::{
    EventAllowance, EventHeader, EventSettings, PacketEvent, SocketEvent, TcpKey, TcpSide, TcpStats,
};

use crate::Tables;

/// An event: its verdict, reason and hook as numbers, the task, and the data after the header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReportedEvent {
    /// Number of the verdict.
    pub verdict: u8,
    /// Number of the reason.
    pub reason: u8,
    /// Number of the hook.
    pub hook: u8,
    /// The task.
    pub task: u64,
    /// Start of the packet, or a socket's destination.
    pub rest: Vec<u8>,
}

impl Tables {
    /// Makes the programs report all events, without a time limit.
    ///
    /// # Panics
    ///
    /// When the map refuses, as all below.
    pub fn listen(&mut self) {
        let map = self.object.map_mut("EVENT_SETTINGS").expect("a map");
        let value = EventSettings { until: u64::MAX, one_in: 1, pad: 0 };
        Array::try_from(map).and_then(|mut map| map.set(0, &value, 0)).expect("EVENT_SETTINGS");
    }

    /// Uses up every CPU's allowance of events for good.
    pub fn exhaust_allowance(&mut self) {
        let map = self.object.map_mut("EVENT_ALLOWANCE").expect("a map");
        let spent = EventAllowance { spent: u64::MAX, lost: 0 };
        let values = PerCpuValues::try_from(vec![spent; nr_cpus().expect("CPUs")]).expect("values");
        let map = PerCpuArray::try_from(map);
        map.and_then(|mut map| map.set(0, values, 0)).expect("EVENT_ALLOWANCE");
    }

    /// Number of lost events.
    pub fn lost(&mut self) -> u64 {
        let map = self.object.map("EVENT_ALLOWANCE").expect("a map");
        let map: PerCpuArray<_, EventAllowance> = PerCpuArray::try_from(map).expect("its type");
        map.get(&0, 0).expect("EVENT_ALLOWANCE").iter().map(|allowance| allowance.lost).sum()
    }

    /// The events since the last call.
    pub fn take_events(&mut self) -> Vec<ReportedEvent> {
        let map = self.object.map_mut("EVENTS").expect("a map");
        let mut ring = RingBuf::try_from(map).expect("its type");
        let mut all = vec![];
        while let Some(event) = ring.next() {
            let at = offset_of!(EventHeader, task);
            let length = offset_of!(EventHeader, headers);
            let length = u16::from_ne_bytes([event[length], event[length + 1]]);
            let hook = event[offset_of!(EventHeader, hook)];
            let rest = match hook {
                1 => &event[offset_of!(SocketEvent, destination)..][..16],
                _ => &event[offset_of!(PacketEvent, start)..][..length.into()],
            };
            all.push(ReportedEvent {
                verdict: event[offset_of!(EventHeader, verdict)],
                reason: event[offset_of!(EventHeader, reason)],
                hook,
                task: u64::from_ne_bytes(event[at..at + 8].try_into().expect("8 bytes")),
                rest: rest.to_vec(),
            });
        }
        all
    }

    /// TCP measurements of a task's connections, over all CPUs: handshakes, refused, unanswered.
    pub fn measured(&mut self, task: u64, side: TcpSide) -> [u64; 3] {
        let map = self.object.map("TCP_STATS").expect("a map");
        let map: aya::maps::PerCpuHashMap<_, TcpKey, TcpStats> =
            aya::maps::PerCpuHashMap::try_from(map).expect("TCP_STATS");
        let Ok(values) = map.get(&TcpKey { task, side: side as u32, pad: 0 }, 0) else {
            return [0; 3];
        };
        let sum = |of: fn(&TcpStats) -> u64| values.iter().map(of).sum::<u64>();
        [sum(|s| s.handshakes.iter().sum()), sum(|s| s.refused), sum(|s| s.unanswered)]
    }
}
