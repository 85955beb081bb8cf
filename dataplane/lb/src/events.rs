//! Events of single connections. The programs report them only while there is a listener, and
//! within the limits of [`shoal_maps::EVENT_COST`] and its neighbours.
mod headers;

use crate::{
    LbError, kernel,
    maps::{failed, take},
};
use aya::{
    Ebpf,
    maps::{Array, MapData, PerCpuArray, RingBuf},
};
use headers::headers;
use shoal_maps::{
    DROP_REASONS, EVENT_HEADERS, EventAllowance, EventHeader, EventHook, EventSettings,
    EventVerdict, PacketEvent, SocketEvent,
};
use std::{
    mem::offset_of,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

/// The side that opened a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventSource {
    /// An address; the port is 0 where there is none.
    Address(SocketAddr),
    /// A process in the network namespace with this cookie.
    Namespace(u64),
}

/// What happened to a connection or a packet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// Time since the system started (`CLOCK_MONOTONIC`).
    pub time: Duration,
    /// What happened.
    pub verdict: EventVerdict,
    /// The reason, as its label in [`shoal_maps::DROP_REASONS`].
    pub reason: Option<&'static str>,
    /// The hook that reports it.
    pub hook: EventHook,
    /// Hash of the task concerned ([`crate::id`]): the chosen one, or the one that refused.
    pub task: Option<u64>,
    /// The side that opened the connection; `None` when the packet could not be parsed.
    pub source: Option<EventSource>,
    /// The requested destination; `None` when the packet could not be parsed. The port is 0 where
    /// there is none.
    pub destination: Option<SocketAddr>,
    /// IP protocol; 0 when the packet could not be parsed.
    pub protocol: u8,
}

/// Reader of events. There is one for each [`crate::Lb`].
pub struct Events {
    ring: RingBuf<MapData>,
    settings: Array<MapData, EventSettings>,
    allowance: PerCpuArray<MapData, EventAllowance>,
}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}

impl Events {
    pub(crate) fn take(ebpf: &Ebpf) -> Result<Events, LbError> {
        let mut ring: RingBuf<MapData> = take(ebpf, "EVENTS")?;
        // Events that an earlier daemon did not read are out of date.
        while ring.next().is_some() {}
        Ok(Events {
            ring,
            settings: take(ebpf, "EVENT_SETTINGS")?,
            allowance: take(ebpf, "EVENT_ALLOWANCE")?,
        })
    }

    /// Makes the programs report one in `one_in` events, at random, for the time of the lease.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn enable(&mut self, one_in: u32, lease: Duration) -> Result<(), LbError> {
        let until = u64::try_from((monotonic_now() + lease).as_nanos()).unwrap_or(u64::MAX);
        self.set(EventSettings { until, one_in, pad: 0 })
    }

    /// Makes the programs stop reporting.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn stop(&mut self) -> Result<(), LbError> {
        self.set(EventSettings::default())
    }

    fn set(&mut self, settings: EventSettings) -> Result<(), LbError> {
        self.settings.set(0, &settings, 0).map_err(failed("write", "EVENT_SETTINGS"))
    }

    /// The next event, if there is one. Never waits.
    pub fn next_event(&mut self) -> Option<Event> {
        loop {
            let item = self.ring.next()?;
            // Every event can be decoded, since only the load balancer's programs write to the
            // buffer.
            if let Some(event) = decode(&item) {
                return Some(event);
            }
        }
    }

    /// Number of events lost since the programs were loaded, for lack of allowance or buffer space.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn lost(&self) -> Result<u64, LbError> {
        let of_cpus = self.allowance.get(&0, 0).map_err(failed("read", "EVENT_ALLOWANCE"))?;
        Ok(of_cpus.iter().map(|allowance| allowance.lost).sum())
    }
}

/// Time since the system started, as in events.
pub fn monotonic_now() -> Duration {
    Duration::from_nanos(kernel::monotonic())
}

/// Decodes an event as the programs write it.
fn decode(bytes: &[u8]) -> Option<Event> {
    let byte = |at: usize| bytes.get(at).copied();
    let verdict = match byte(offset_of!(EventHeader, verdict))? {
        1 => EventVerdict::Forwarded,
        2 => EventVerdict::Dropped,
        3 => EventVerdict::Refused,
        4 => EventVerdict::Retried,
        5 => EventVerdict::Ejected,
        _ => return None,
    };
    let hook = match byte(offset_of!(EventHeader, hook))? {
        1 => EventHook::Socket,
        2 => EventHook::Container,
        3 => EventHook::Overlay,
        4 => EventHook::Uplink,
        _ => return None,
    };
    let reason = u32::from(byte(offset_of!(EventHeader, reason))?);
    let has_reason = matches!(verdict, EventVerdict::Dropped | EventVerdict::Refused);
    let labels = || DROP_REASONS.iter().find(|(r, _)| *r as u32 == reason).map(|(_, label)| *label);
    let task = u64::from_ne_bytes(array(bytes, offset_of!(EventHeader, task))?);
    let mut event = Event {
        time: Duration::from_nanos(u64::from_ne_bytes(array(
            bytes,
            offset_of!(EventHeader, time),
        )?)),
        verdict,
        reason: if has_reason { labels() } else { None },
        hook,
        task: (task != 0).then_some(task),
        source: None,
        destination: None,
        protocol: byte(offset_of!(EventHeader, protocol))?,
    };
    if hook == EventHook::Socket {
        let address: [u8; 16] = array(bytes, offset_of!(SocketEvent, destination))?;
        let port = u16::from_be_bytes(array(bytes, offset_of!(EventHeader, port))?);
        event.destination = Some(SocketAddr::new(IpAddr::from(address).to_canonical(), port));
        let cookie = u64::from_ne_bytes(array(bytes, offset_of!(SocketEvent, netns_cookie))?);
        event.source = Some(EventSource::Namespace(cookie));
        return Some(event);
    }
    let length = u16::from_ne_bytes(array(bytes, offset_of!(EventHeader, headers))?);
    let length = usize::from(length).min(EVENT_HEADERS);
    let start = bytes.get(offset_of!(PacketEvent, start)..)?.get(..length)?;
    if let Some(found) = headers(start, hook != EventHook::Overlay) {
        event.protocol = found.protocol;
        // The packet is the task's refusal. The event has the direction of the connection: from the
        // client to the task.
        let refusal = matches!(verdict, EventVerdict::Retried | EventVerdict::Ejected);
        let [source, destination] = match refusal {
            true => [found.destination, found.source],
            false => [found.source, found.destination],
        };
        event.source = Some(EventSource::Address(source));
        event.destination = Some(destination);
    }
    Some(event)
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// An event as a program would write it.
    fn written(verdict: u8, hook: u8, start: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; size_of::<PacketEvent>()];
        bytes[offset_of!(EventHeader, time)] = 9;
        bytes[offset_of!(EventHeader, task)] = 7;
        bytes[offset_of!(EventHeader, verdict)] = verdict;
        bytes[offset_of!(EventHeader, reason)] = 3;
        bytes[offset_of!(EventHeader, hook)] = hook;
        let length = u16::try_from(start.len()).unwrap().to_ne_bytes();
        bytes[offset_of!(EventHeader, headers)..][..2].copy_from_slice(&length);
        bytes[offset_of!(PacketEvent, start)..][..start.len()].copy_from_slice(start);
        bytes
    }

    /// TCP from 10.0.0.1:1000 to 10.0.0.2:80, without a link header.
    fn tcp() -> Vec<u8> {
        let mut ip = vec![0x45, 0, 0, 40, 0, 0, 0, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2];
        ip.extend([0x03, 0xe8, 0, 80]);
        ip.resize(40, 0);
        ip
    }

    #[test]
    fn a_dropped_packet_has_its_ends_and_its_reason() {
        let event = decode(&written(2, 3, &tcp())).unwrap();
        assert_eq!(event.reason, Some("other_network"));
        let source = "10.0.0.1:1000".parse().unwrap();
        assert_eq!(event.source, Some(EventSource::Address(source)));
        assert_eq!(event.destination, Some("10.0.0.2:80".parse().unwrap()));
        assert_eq!((event.protocol, event.task), (6, Some(7)));
    }

    #[test]
    fn a_refusal_is_reported_from_the_refused_side() {
        let event = decode(&written(5, 3, &tcp())).unwrap();
        assert_eq!(event.destination, Some("10.0.0.1:1000".parse().unwrap()));
        assert_eq!(event.reason, None);
    }

    #[test]
    fn an_unreadable_packet_is_reported_without_addresses() {
        let event = decode(&written(2, 4, &[0xff; 20])).unwrap();
        assert_eq!((event.source, event.destination, event.protocol), (None, None, 0));
    }

    proptest! {
        #[test]
        fn no_input_causes_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode(&bytes);
        }

        #[test]
        fn no_packet_causes_a_panic(
            verdict in 1_u8..6, hook in 2_u8..5, start in proptest::collection::vec(any::<u8>(), 0..EVENT_HEADERS),
        ) {
            prop_assert!(decode(&written(verdict, hook, &start)).is_some());
        }
    }
}
