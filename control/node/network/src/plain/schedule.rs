//! Decides which plain paths are probed, so that idle peers cost nothing.
//!
//! A path is kept open while it has traffic. Other paths rest, and their packets use WireGuard. A
//! rotation tests the resting paths, so that a fault is reported before traffic meets it.

use super::{Command, Obstacle, PathMonitor};
use shoal_lb::{PlainReading, offloads::Receipt};
use std::time::Duration;

/// With at most this many trusted peers, all paths stay open.
const FEW_PEERS: usize = 7;
/// Bytes between two readings, a second apart, that open a path. Less is cheaper to encrypt than
/// to probe for.
const BUSY_BYTES: u64 = 8 << 10;
/// Ticks for which a path stays open after such traffic.
const LINGER: u32 = 300;
/// Ticks between two tests of the rotation.
const ROTATE_EVERY: u64 = 20;
/// Tests of resting paths that run at once. Further ones wait.
const MAX_TESTS: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Passed,
    Failed(Obstacle),
}

/// One path, which has a monitor only while it is in use or being tested.
#[derive(Debug, Default)]
pub(crate) struct ScheduledPath {
    monitor: Option<PathMonitor>,
    outcome: Option<Outcome>,
    /// Ticks until it rests.
    in_use_for: u32,
    sent_before: Option<u64>,
    is_requested: bool,
    /// The rotation's tick at which its last test began.
    tested_at: u64,
}

impl ScheduledPath {
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        match self.outcome? {
            Outcome::Passed => None,
            Outcome::Failed(obstacle) => Some(obstacle),
        }
    }

    /// Whether it is closed only for lack of traffic.
    pub(crate) fn is_on_standby(&self) -> bool {
        self.in_use_for == 0 && self.outcome == Some(Outcome::Passed)
    }

    pub(crate) fn is_resting(&self) -> bool {
        self.monitor.is_none()
    }

    /// Has it tested ahead of the rotation.
    pub(crate) fn request_test(&mut self) {
        self.is_requested = self.is_resting();
    }

    /// Call it once a second with all bytes sent to the peer, plain or encrypted.
    pub(crate) fn handle_sent(&mut self, bytes: u64) {
        let before = self.sent_before.replace(bytes);
        if before.is_some_and(|before| bytes.saturating_sub(before) >= BUSY_BYTES) {
            self.keep_open();
        }
    }

    pub(crate) fn handle_delay(&mut self) {
        self.monitor.iter_mut().for_each(PathMonitor::handle_delay);
    }

    pub(crate) fn handle_receipt(&mut self, receipt: Receipt) {
        if let Some(monitor) = &mut self.monitor {
            monitor.handle_receipt(receipt);
        }
    }

    pub(crate) fn handle_tick(&mut self, now: PlainReading, round_trip: Duration) -> Vec<Command> {
        let Some(monitor) = &mut self.monitor else { return Vec::new() };
        let mut commands = monitor.handle_tick(now, round_trip);
        let passed = commands.contains(&Command::Open).then_some(Outcome::Passed);
        let outcome = monitor.obstacle().map(Outcome::Failed).or(passed);
        self.outcome = outcome.or(self.outcome);
        self.in_use_for = self.in_use_for.saturating_sub(1);
        if self.in_use_for == 0 && outcome.is_some() {
            self.monitor = None;
            commands = vec![Command::Close];
        }
        commands
    }

    fn keep_open(&mut self) {
        self.in_use_for = LINGER;
        self.monitor.get_or_insert_default();
    }

    fn begin_test(&mut self, tick: u64) {
        self.monitor = Some(PathMonitor::default());
        self.is_requested = false;
        self.tested_at = tick;
    }
}

/// Begins the tests of resting paths.
#[derive(Debug, Default)]
pub(crate) struct Rotation {
    ticks: u64,
}

impl Rotation {
    /// `paths`: all of the node's paths, in the order of their first tests.
    pub(crate) fn handle_tick(&mut self, mut paths: Vec<&mut ScheduledPath>) {
        self.ticks += 1;
        if paths.len() <= FEW_PEERS {
            return paths.into_iter().for_each(ScheduledPath::keep_open);
        }
        let tests = paths.iter().filter(|path| !path.is_resting() && path.in_use_for == 0).count();
        paths.retain(|path| path.is_resting());
        if self.ticks.is_multiple_of(ROTATE_EVERY) {
            // Every other test repeats a failed one, so that a repair clears its report soon.
            let prefers_failed = self.ticks.is_multiple_of(2 * ROTATE_EVERY);
            let next = paths
                .iter_mut()
                .min_by_key(|path| (prefers_failed && path.obstacle().is_none(), path.tested_at));
            if let Some(path) = next {
                path.request_test();
            }
        }
        paths.retain(|path| path.is_requested);
        paths.sort_by_key(|path| path.tested_at);
        for path in paths.into_iter().take(MAX_TESTS.saturating_sub(tests)) {
            path.begin_test(self.ticks);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Peer {
        path: ScheduledPath,
        reading: PlainReading,
        is_blocked: bool,
    }

    struct Subnet {
        rotation: Rotation,
        peers: Vec<Peer>,
    }

    impl Subnet {
        fn new(peers: usize) -> Subnet {
            let peers = (0..peers).map(|_| Peer::default()).collect();
            Subnet { rotation: Rotation::default(), peers }
        }

        /// Returns the number of commands.
        fn run(&mut self, ticks: u32) -> usize {
            let mut count = 0;
            for _ in 0..ticks {
                self.rotation
                    .handle_tick(self.peers.iter_mut().map(|peer| &mut peer.path).collect());
                for peer in &mut self.peers {
                    let commands = peer.path.handle_tick(peer.reading, Duration::ZERO);
                    count += commands.len();
                    commands.into_iter().for_each(|command| peer.execute(command));
                }
            }
            count
        }
    }

    impl Peer {
        fn execute(&mut self, command: Command) {
            match command {
                Command::Open | Command::Close => self.reading.is_open = command == Command::Open,
                _ if self.is_blocked => {}
                Command::LongProbe | Command::ShortProbe => {
                    self.reading.answers += 1;
                    self.reading.version = 2;
                }
                Command::Segments(round) => {
                    self.path.handle_receipt(Receipt::complete(round));
                }
                Command::AskTunnel => {}
            }
        }
    }

    #[test]
    fn a_thousand_idle_peers_cost_no_more_than_twenty() {
        // This ends between two tests, since a repeated test is a tick shorter than a first one.
        assert_eq!(Subnet::new(1_000).run(610), Subnet::new(20).run(610));
    }

    #[test]
    fn the_paths_to_few_peers_stay_open() {
        let mut subnet = Subnet::new(FEW_PEERS);
        subnet.run(2 * LINGER);
        assert!(subnet.peers.iter().all(|peer| peer.reading.is_open));
    }

    #[test]
    fn traffic_opens_a_path_which_closes_when_it_is_idle() {
        let mut subnet = Subnet::new(100);
        for (sent, is_open) in [(0, false), (100, false), (100 + BUSY_BYTES, true)] {
            subnet.peers[99].path.handle_sent(sent);
            subnet.run(5);
            assert_eq!(subnet.peers[99].reading.is_open, is_open);
        }
        subnet.run(LINGER + 10);
        assert!(!subnet.peers[99].reading.is_open && subnet.peers[99].path.is_on_standby());
    }

    #[test]
    fn the_rotation_finds_a_blocked_port_and_soon_its_repair() {
        let mut subnet = Subnet::new(20);
        subnet.peers[19].is_blocked = true;
        subnet.run(440);
        assert_eq!(subnet.peers[19].path.obstacle(), Some(Obstacle::Unreachable));
        subnet.peers[19].is_blocked = false;
        subnet.run(80);
        assert!(subnet.peers.iter().all(|peer| peer.path.is_on_standby()));
    }

    #[test]
    fn requested_tests_run_a_few_at_a_time() {
        let mut subnet = Subnet::new(100);
        subnet.peers.iter_mut().for_each(|peer| peer.path.request_test());
        assert_eq!(subnet.run(1), MAX_TESTS);
        subnet.run(40);
        assert!(subnet.peers.iter().all(|peer| peer.path.is_on_standby()));
    }
}
