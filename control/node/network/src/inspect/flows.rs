//! Live flows. One reader, which works only while there are listeners, and a broadcast queue. A
//! slow listener receives the number of flows it has missed.
use super::{Names, OutsideNames};
use anyhow::{Result, bail};
use futures_util::{Stream, stream};
use parking_lot::{Mutex, MutexGuard};
use shoal_dns::RefusedName;
use shoal_lb::{Events, monotonic_now};
use shoal_model::{FlowLine, Timestamp};
use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    sync::{Notify, broadcast, broadcast::error::RecvError},
    time::sleep,
};

/// Most listeners at a time. Another one is refused.
const MAX_LISTENERS: usize = 32;
/// Flows that a listener may be behind. After that it misses the oldest.
const QUEUE: usize = 4_096;
/// How often events are read from the ring buffer. The programs wake no process.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Most events read at a time: a full buffer, so that each poll ends.
const MAX_EVENTS_PER_POLL: usize = 8_192;
/// How long the programs continue to report if the reader dies.
const LEASE: Duration = Duration::from_secs(3);

/// The listeners and their queue.
pub struct Flows {
    /// The sampling rate of each listener: one of so many events.
    rates: Mutex<Vec<u32>>,
    listener_added: Notify,
    lines: broadcast::Sender<Arc<FlowLine>>,
}

impl Default for Flows {
    fn default() -> Flows {
        Flows {
            rates: Mutex::default(),
            listener_added: Notify::new(),
            lines: broadcast::channel(QUEUE).0,
        }
    }
}

/// A listener's sampling rate, removed when the listener goes.
struct Subscription {
    flows: Arc<Flows>,
    one_in: u32,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut rates = self.flows.rates();
        if let Some(at) = rates.iter().position(|one_in| *one_in == self.one_in) {
            rates.swap_remove(at);
        }
    }
}

impl Flows {
    /// Flows from now on: a random sample of at least one in `one_in`. The smallest value of all
    /// listeners applies to all.
    pub fn listen(
        self: &Arc<Flows>,
        one_in: u32,
    ) -> Result<impl Stream<Item = Arc<FlowLine>> + Send + use<>> {
        let mut rates = self.rates();
        if rates.len() >= MAX_LISTENERS {
            bail!(
                "{MAX_LISTENERS} clients watch this node's flows already; stop one of them first"
            );
        }
        rates.push(one_in.max(1));
        drop(rates);
        let subscription = Subscription { flows: Arc::clone(self), one_in: one_in.max(1) };
        let lines = self.lines.subscribe();
        self.listener_added.notify_one();
        Ok(stream::unfold((lines, subscription), |(mut lines, subscription)| async move {
            let line = match lines.recv().await {
                Ok(line) => line,
                Err(RecvError::Lagged(lost)) => Arc::new(FlowLine::Lost { lost }),
                Err(RecvError::Closed) => return None,
            };
            Some((line, (lines, subscription)))
        }))
    }

    fn rates(&self) -> MutexGuard<'_, Vec<u32>> {
        self.rates.lock()
    }

    fn sampling_rate(&self) -> Option<u32> {
        self.rates().iter().min().copied()
    }

    /// Returns when there is a listener.
    pub(crate) async fn wait_for_listener(&self) {
        while self.sampling_rate().is_none() {
            self.listener_added.notified().await;
        }
    }

    /// Publishes the programs' events until there is no listener. `names` returns new names if they
    /// have changed, and `refused` the queries that the name servers have refused lately.
    pub(crate) async fn forward_events(
        &self,
        events: &mut Events,
        mut names: impl FnMut() -> Option<(Names, OutsideNames)>,
        refused: impl Fn() -> Vec<RefusedName>,
    ) -> Result<()> {
        // Events left in the buffer are older than this listener.
        while events.next_event().is_some() {}
        let mut lost = events.lost()?;
        let (mut known, mut outside) = (Names::default(), OutsideNames::default());
        let mut last_refusal = (monotonic_now(), None);
        while let Some(one_in) = self.sampling_rate() {
            events.enable(one_in, LEASE)?;
            sleep(POLL_INTERVAL).await;
            if let Some(names) = names() {
                (known, outside) = names;
            }
            let started = started();
            for _ in 0..MAX_EVENTS_PER_POLL {
                let Some(event) = events.next_event() else { break };
                let mut flow = known.flow(&event, started.after(event.time));
                if is_link_chatter(flow.source.address, flow.destination.address) {
                    continue;
                }
                outside.complete(&flow.source, &mut flow.destination);
                // Fails if the last listener has just gone.
                let _ = self.lines.send(Arc::new(FlowLine::Flow(Box::new(flow))));
            }
            for query in
                refused().into_iter().filter(|query| query.at > last_refusal.0).collect::<Vec<_>>()
            {
                let skipped = last_refusal.1.map(|last: u64| query.number.saturating_sub(last + 1));
                if let Some(lost @ 1..) = skipped {
                    let _ = self.lines.send(Arc::new(FlowLine::Lost { lost }));
                }
                last_refusal = (query.at, Some(query.number));
                let flow = known.refused_query(&query, started.after(query.at));
                let _ = self.lines.send(Arc::new(FlowLine::Flow(Box::new(flow))));
            }
            let now = events.lost()?;
            if now != lost {
                let _ = self.lines.send(Arc::new(FlowLine::Lost { lost: now.wrapping_sub(lost) }));
                lost = now;
            }
        }
        events.stop()?;
        Ok(())
    }
}

/// Whether a packet is one by which the kernel announces a new interface to its link: multicast
/// listener reports (RFC 3810), neighbour and router solicitations (RFC 4861). Every container that
/// starts sends some. Nobody needs them, and as dropped flows they would look like an attack.
fn is_link_chatter(source: Option<IpAddr>, destination: Option<IpAddr>) -> bool {
    let (Some(IpAddr::V6(source)), Some(IpAddr::V6(destination))) = (source, destination) else {
        return false;
    };
    let is_control_group = matches!(
        destination.segments(),
        [0xff02, 0, 0, 0, 0, 0, 0, 0x2 | 0x16] | [0xff02, 0, 0, 0, 0, 1, 0xff00..=0xffff, _]
    );
    is_control_group && (source.is_unicast_link_local() || source.is_unspecified())
}

/// Boot time by the present wall clock.
fn started() -> Timestamp {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let started = now.saturating_sub(monotonic_now());
    Timestamp(i64::try_from(started.as_nanos()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::StreamExt;

    #[test]
    fn only_the_announcements_of_a_new_interface_are_no_flows() {
        for (source, destination, expected) in [
            ("fe80::1", "ff02::16", true),
            ("fe80::1", "ff02::2", true),
            ("::", "ff02::1:ff6f:616c", true),
            ("fe80::1", "ff02::fb", false),
            ("fe80::1", "2001:db8::1", false),
            ("2001:db8::1", "ff02::16", false),
        ] {
            let found = is_link_chatter(source.parse().ok(), destination.parse().ok());
            assert_eq!(found, expected, "{source} to {destination}");
        }
    }

    #[test]
    fn the_smallest_rate_of_the_present_listeners_applies() {
        let flows = Arc::new(Flows::default());
        assert_eq!(flows.sampling_rate(), None);
        let few = flows.listen(100).unwrap();
        let all = flows.listen(0).unwrap();
        assert_eq!(flows.sampling_rate(), Some(1));
        drop(all);
        assert_eq!(flows.sampling_rate(), Some(100));
        drop(few);
        assert_eq!(flows.sampling_rate(), None);
    }

    #[test]
    fn the_listener_beyond_the_bound_is_refused() {
        let flows = Arc::new(Flows::default());
        let all: Vec<_> = (0..MAX_LISTENERS).map(|_| flows.listen(1).unwrap()).collect();
        assert!(flows.listen(1).is_err());
        drop(all);
        assert!(flows.listen(1).is_ok());
    }

    #[tokio::test]
    async fn a_slow_listener_receives_the_number_of_flows_it_missed() {
        let flows = Arc::new(Flows::default());
        let mut slow = Box::pin(flows.listen(1).unwrap());
        for lost in 0..QUEUE as u64 + 5 {
            flows.lines.send(Arc::new(FlowLine::Lost { lost: 1_000_000 + lost })).unwrap();
        }
        assert_eq!(*slow.next().await.unwrap(), FlowLine::Lost { lost: 5 });
        assert_eq!(*slow.next().await.unwrap(), FlowLine::Lost { lost: 1_000_005 });
    }
}
