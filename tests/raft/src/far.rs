//! Links between managers that are far apart, as the product's transport meets them: one TCP
//! connection to each manager, which all calls share.
//!
//! turmoil's own latency cannot show this: its connections cost half a round trip, and it sends
//! nothing again. So a call waits here before and after its way over turmoil's network.

use rand::{RngExt as _, rngs::SmallRng};
use std::time::Duration;
use tokio::time::Instant;

/// Seeds from this one on have far managers.
pub const FAR_SEEDS: u64 = 1_000_000;

/// Their round trips in milliseconds, in turn.
const ROUND_TRIPS_MS: [u64; 4] = [300, 30, 80, 160];

/// Part by which a packet may be faster or slower than the mean.
const JITTER: f64 = 0.3;

/// Probability that a packet is lost.
const LOSS: f64 = 0.01;

/// What Linux adds to the round trip for its retransmission timeout, at least (`TCP_RTO_MIN`).
const MIN_RETRANSMISSION: Duration = Duration::from_millis(200);

/// The retransmission timeout before the first round trip (RFC 6298, 2.1).
const FIRST_RETRANSMISSION: Duration = Duration::from_secs(1);

/// Round trips of connecting: TCP, TLS, and the server's first bytes.
const CONNECT_ROUND_TRIPS: u32 = 3;

/// The mean round trip between the managers of a seed, if they are far apart.
pub(crate) fn round_trip(seed: u64) -> Option<Duration> {
    let turn = seed.checked_sub(FAR_SEEDS)? as usize % ROUND_TRIPS_MS.len();
    Some(Duration::from_millis(ROUND_TRIPS_MS[turn]))
}

/// The direction of a message.
#[derive(Clone, Copy)]
pub(crate) enum Way {
    Out,
    Back,
}

/// The connection to one manager.
pub(crate) struct Link {
    round_trip: Duration,
    random: SmallRng,
    /// When the last message of each direction arrives. `None`: there is no connection.
    arrivals: Option<[Instant; 2]>,
    /// When the connection is open.
    open: Instant,
}

impl Link {
    pub(crate) fn new(round_trip: Duration, random: SmallRng) -> Link {
        Link { round_trip, random, arrivals: None, open: Instant::now() }
    }

    /// When a message that is sent now arrives. It waits for the connection, which is opened if
    /// there is none, and for earlier messages that had to be sent again.
    pub(crate) fn arrival(&mut self, way: Way) -> Instant {
        let (now, timeout) = (Instant::now(), self.round_trip + MIN_RETRANSMISSION);
        if self.arrivals.is_none() {
            let timeouts = (0..2 * CONNECT_ROUND_TRIPS)
                .map(|packet| if packet < 2 { FIRST_RETRANSMISSION } else { timeout });
            self.open = now + timeouts.map(|timeout| self.packet(timeout)).sum::<Duration>();
        }
        let arrives = now.max(self.open) + self.packet(timeout);
        let last = &mut self.arrivals.get_or_insert([now; 2])[way as usize];
        *last = arrives.max(*last);
        *last
    }

    /// The connection has failed. The next message opens another.
    pub(crate) fn close(&mut self) {
        self.arrivals = None;
    }

    /// The time of one packet. `timeout` passes after its first loss, and doubles with each other.
    fn packet(&mut self, mut timeout: Duration) -> Duration {
        let mut time =
            (self.round_trip / 2).mul_f64(1.0 + self.random.random_range(-JITTER..JITTER));
        while self.random.random_bool(LOSS) {
            time += timeout;
            timeout *= 2;
        }
        time
    }
}
