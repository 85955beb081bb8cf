//! The managers that a node knows. Selects the one to try next. Pure, except for [`save_managers`]
//! and [`load_managers`].
use anyhow::Result;
use serde::{Deserialize, Serialize};
use shoal_common::{Durability, JsonFile, OnDamage, replace_file};
use shoal_identity::{REACH_TIMEOUT, Slowdown};
use shoal_model::Role;
use shoal_rpc::ManagersInfo;
use std::{net::SocketAddr, path::Path, time::Duration};
use tokio::time::Instant;

/// File in the state directory with the managers' addresses.
pub(crate) const MANAGERS_FILE: &str = "managers.json";
/// Delay before the second attempt (swarmkit's). It doubles after each round in which no manager
/// has accepted the session.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Jitter of heartbeats as a fraction of their interval (swarmkit: 0.5 s of 5 s).
const HEARTBEAT_JITTER: f64 = 0.1;

/// Longest delay while managers answer that there is no leader. An election takes about a second.
const MAX_ELECTION_DELAY: Duration = Duration::from_millis(500);

/// Number of attempts at a busy leader before the node asks the other managers whether it still
/// leads. Each attempt costs the leader a connection, and it is busy because thousands of nodes
/// connect at the same time.
const MAX_BUSY_ATTEMPTS: usize = 4;

/// How often the timeout for TCP's handshake doubles while no manager responds.
const MAX_REACH_DOUBLINGS: usize = 2;

/// Maximum number of managers in the list. A cluster has up to seven.
const MAX_MANAGERS: usize = 32;

/// A manager.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct KnownManager {
    /// Node id. Empty if only the address is known, as from the command line.
    pub(crate) id: String,
    pub(crate) addr: SocketAddr,
}

/// Result of an attempt to open a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Attempt {
    /// The session was open for a while.
    Connected,
    /// The manager answered that it does not lead, with the leader if it knows one.
    Redirected,
    /// The manager closed the connection during its setup because of overload.
    Busy,
    /// The manager did not answer, or refused.
    Failed,
}

/// Result of connecting to a manager.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Handshake {
    /// It took this much longer than the network needs.
    Done(Duration),
    /// The host accepted the connection, but this timeout expired.
    Late(Duration),
    /// The manager was not reached, or closed the connection.
    Failed,
}

/// A session that ended because the leader sent nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Silence {
    leader: SocketAddr,
    timeout: Duration,
}

/// Known managers, and the order in which they are tried.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ManagerSelector {
    managers: Vec<KnownManager>,
    leader: Option<String>,
    next: usize,
    /// Attempts since the last session.
    failed_attempts: usize,
    /// Consecutive attempts at which the leader was busy.
    busy_attempts: usize,
    /// The round trip to the manager that this node connected to last.
    pub(crate) round_trip: Duration,
    /// The network's part of it, without the time that the manager took.
    pub(crate) distance: Duration,
    /// Stretches the timeouts for all managers, because the slow side may be this node.
    pub(crate) slowdown: Slowdown,
    /// Handshakes since a manager last responded.
    failed_handshakes: usize,
    /// How the last session ended, unless a connection has failed since.
    silence: Option<Silence>,
    /// Whether the node joined by a name, which may lead to another address than the advertised one.
    follows_names: bool,
    /// The addresses that only a lookup of such a name has added.
    looked_up: Vec<SocketAddr>,
    /// Where the last session began.
    session_addr: Option<SocketAddr>,
    /// The leader with that address, if it advertises another one.
    found: Option<KnownManager>,
}

impl ManagerSelector {
    /// `before` has the saved managers, and `configured` those given at the start. The saved ones
    /// are tried first.
    pub(crate) fn new(before: Vec<KnownManager>, configured: &[SocketAddr]) -> ManagerSelector {
        let mut managers = before;
        for addr in configured {
            if managers.iter().all(|m| m.addr != *addr) {
                managers.push(KnownManager { id: String::new(), addr: *addr });
            }
        }
        managers.truncate(MAX_MANAGERS);
        ManagerSelector {
            managers,
            leader: None,
            next: 0,
            failed_attempts: 0,
            busy_attempts: 0,
            round_trip: Duration::ZERO,
            distance: Duration::ZERO,
            slowdown: Slowdown::default(),
            failed_handshakes: 0,
            silence: None,
            follows_names: false,
            looked_up: Vec::new(),
            session_addr: None,
            found: None,
        }
    }

    /// For a node that joined by a name.
    pub(crate) fn follow_names(&mut self) {
        self.follows_names = true;
    }

    /// Adds the present addresses of the managers' names, in place of their earlier ones.
    pub(crate) fn handle_lookup(&mut self, found: &[SocketAddr]) {
        let outdated = Vec::from_iter(self.looked_up.extract_if(.., |addr| !found.contains(addr)));
        self.managers.retain(|known| !(known.id.is_empty() && outdated.contains(&known.addr)));
        for &addr in found {
            let is_new = self.managers.iter().all(|known| known.addr != addr);
            if is_new && self.managers.len() < MAX_MANAGERS {
                tracing::info!(%addr, "a manager's name has a new address");
                self.managers.push(KnownManager { id: String::new(), addr });
                self.looked_up.push(addr);
            }
        }
    }

    /// A leader keeps advertising the address that it had. If its name led elsewhere, all calls go
    /// there, and the advertised address is only tried after a failure.
    fn prefer_session_addr(&mut self, managers: &mut Vec<KnownManager>) {
        self.found = None;
        let Some(reached) = self.session_addr.filter(|_| self.follows_names) else { return };
        if managers.iter().any(|known| known.addr == reached) {
            return;
        }
        if let Some(leader) = managers.iter_mut().find(|known| Some(&*known.id) == self.leader()) {
            let advertised = std::mem::replace(&mut leader.addr, reached);
            tracing::debug!(%advertised, %reached, "the leader responds at another address");
            self.found = Some(leader.clone());
            managers.push(KnownManager { id: String::new(), addr: advertised });
        }
    }

    /// The last leader, if a name led to it at an address that it does not advertise.
    pub(crate) fn found(&self) -> Option<&KnownManager> {
        self.found.as_ref()
    }

    /// All known managers.
    pub(crate) fn all(&self) -> &[KnownManager] {
        &self.managers
    }

    /// The leader's node id, if known.
    pub(crate) fn leader(&self) -> Option<&str> {
        self.leader.as_deref()
    }

    /// The address to try next: the leader's if it is known and was not just lost, else that of the
    /// next manager in turn.
    pub(crate) fn target(&self) -> Option<SocketAddr> {
        let leader = self.leader.as_ref().and_then(|l| self.managers.iter().find(|m| m.id == *l));
        let next = || self.managers.get(self.next % self.managers.len().max(1));
        leader.or_else(next).map(|m| m.addr)
    }

    /// Takes the list of a manager that has refused this node, and forgets no address by it. A manager
    /// that has started without a leader may have applied only an older state, which lacks all
    /// of today's managers. Returns whether the list has changed.
    pub(crate) fn add(&mut self, managers_info: &ManagersInfo) -> bool {
        let before = self.managers.clone();
        for new in self.receive(managers_info) {
            for known in &mut self.managers {
                if known.addr == new.addr {
                    known.id.clone_from(&new.id);
                } else if known.id == new.id {
                    known.id.clear();
                }
            }
            if !self.managers.contains(&new) {
                self.managers.push(new);
            }
        }
        self.managers.drain(..self.managers.len().saturating_sub(MAX_MANAGERS));
        self.managers != before
    }

    /// Notes the leader, and returns the managers.
    fn receive(&mut self, managers_info: &ManagersInfo) -> Vec<KnownManager> {
        self.failed_handshakes = 0;
        self.leader = Some(managers_info.leader.clone()).filter(|leader| !leader.is_empty());
        let received = managers_info.managers.iter().filter_map(|m| {
            Some(KnownManager { id: m.node_id.clone(), addr: m.addr.parse().ok()? })
        });
        received.take(MAX_MANAGERS).collect()
    }

    /// Replaces the list by the one that the leader has sent. Returns whether it has changed.
    pub(crate) fn update(&mut self, managers_info: &ManagersInfo) -> bool {
        let mut received = self.receive(managers_info);
        self.prefer_session_addr(&mut received);
        if received.is_empty() || received == self.managers {
            return false;
        }
        self.managers = received;
        self.looked_up.clear();
        true
    }

    /// Adapts the timeouts. A late follower does not count while other managers respond, because
    /// waiting for it would delay the search for the leader.
    pub(crate) fn handle_handshake(
        &mut self,
        manager: SocketAddr,
        result: Handshake,
        now: Instant,
    ) {
        match result {
            Handshake::Done(delay) => {
                self.failed_handshakes = 0;
                self.slowdown.handle_delay(delay, now);
            }
            Handshake::Late(timeout) => {
                self.failed_handshakes += 1;
                let leads = self.leader.is_some() && self.target() == Some(manager);
                if leads || self.failed_handshakes >= self.managers.len() {
                    tracing::debug!(%manager, ?timeout, "the next handshake gets more time");
                    self.slowdown.handle_delay(timeout, now);
                }
            }
            Handshake::Failed => {
                self.failed_handshakes += 1;
                self.silence = None;
            }
        }
    }

    /// The timeout for TCP's handshake. It grows with each round in which no manager responds,
    /// because this node's own line may have a long queue.
    pub(crate) fn reach_timeout(&self) -> Duration {
        let rounds = self.failed_handshakes / self.managers.len().max(1);
        REACH_TIMEOUT * (1 << rounds.min(MAX_REACH_DOUBLINGS))
    }

    /// Records that the leader has not responded to a heartbeat within `timeout`.
    pub(crate) fn handle_silence(&mut self, leader: SocketAddr, timeout: Duration) {
        self.silence = Some(Silence { leader, timeout });
    }

    /// Records a new session. If the silent leader still leads, it was only slow.
    pub(crate) fn handle_session(&mut self, leader: SocketAddr, now: Instant) {
        self.session_addr = Some(leader);
        if let Some(silence) = self.silence.take()
            && silence.leader == leader
        {
            tracing::debug!(
                ?silence,
                "the last session was ended too early; this one waits longer"
            );
            self.slowdown.handle_delay(silence.timeout, now);
        }
    }

    /// Records the result of an attempt. Returns the delay before the next one, at most
    /// `max_delay`.
    pub(crate) fn retry_delay(&mut self, attempt: Attempt, max_delay: Duration) -> Duration {
        if attempt == Attempt::Connected {
            // The lost manager may be down. The others know the new leader, so it is tried last.
            let leader = self.leader.take();
            let lost = self.managers.iter().position(|m| Some(&m.id) == leader.as_ref());
            self.next = lost.unwrap_or(self.next).wrapping_add(1);
            (self.failed_attempts, self.busy_attempts) = (0, 0);
            return MIN_RETRY_DELAY;
        }
        self.failed_attempts += 1;
        match attempt {
            // The node connects to the leader without delay. The limit ends a loop between two
            // managers that each name the other as leader.
            Attempt::Redirected
                if self.leader.is_some() && self.failed_attempts <= self.managers.len() =>
            {
                return Duration::ZERO;
            }
            Attempt::Redirected => self.busy_attempts = 0,
            Attempt::Busy if self.leader.is_some() && self.busy_attempts < MAX_BUSY_ATTEMPTS => {
                self.busy_attempts += 1
            }
            _ => (self.leader, self.busy_attempts) = (None, 0),
        }
        self.next = self.next.wrapping_add(1);
        let rounds = self.failed_attempts / self.managers.len().max(1);
        let doubled = MIN_RETRY_DELAY * 2_u32.pow(u32::try_from(rounds).unwrap_or(7).min(7));
        let limit = if attempt == Attempt::Redirected { MAX_ELECTION_DELAY } else { max_delay };
        doubled.min(limit)
    }
}

/// Time until the next heartbeat. The jitter spreads nodes that connected together.
pub(crate) fn heartbeat_delay(period: Duration, random: f64) -> Duration {
    period.mul_f64(1.0 + HEARTBEAT_JITTER * (2.0 * random.clamp(0.0, 1.0) - 1.0))
}

/// The role that a manager wants this node to have.
pub(crate) fn role(managers_info: &ManagersInfo) -> Option<Role> {
    match managers_info.role.as_str() {
        "worker" => Some(Role::Worker),
        "manager" => Some(Role::Manager),
        _ => None,
    }
}

/// The list that an earlier daemon saved. Empty if it is missing or cannot be read.
pub(crate) fn load_managers(file: &Path) -> Vec<KnownManager> {
    JsonFile::new(file, OnDamage::Ignore)
        .read()
        .unwrap_or_else(|error| error.logged("only the managers known from joining are tried"))
        .unwrap_or_default()
}

/// Saves the list for the next daemon.
pub(crate) fn save_managers(file: &Path, managers: &[KnownManager]) -> Result<()> {
    Ok(replace_file(file, &serde_json::to_vec(managers)?, Durability::PowerCut)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_rpc::ManagerAddress;
    use std::fs;

    const MAX_DELAY: Duration = Duration::from_secs(8);

    fn addr(n: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, n], 2377))
    }

    fn managers_info(managers: &[u8], leader: &str) -> ManagersInfo {
        let managers = managers.iter().map(|n| ManagerAddress {
            node_id: format!("m{n}"),
            addr: addr(*n).to_string(),
            other_addr: String::new(),
        });
        ManagersInfo {
            managers: managers.collect(),
            leader: leader.to_owned(),
            role: String::new(),
        }
    }

    #[test]
    fn a_redirection_is_followed_at_once_and_its_loss_leads_to_the_others() {
        let mut selector = ManagerSelector::new(Vec::new(), &[addr(1)]);
        assert_eq!(selector.target(), Some(addr(1)));
        assert!(selector.update(&managers_info(&[1, 2, 3], "m3")));
        assert_eq!(selector.retry_delay(Attempt::Redirected, MAX_DELAY), Duration::ZERO);
        assert_eq!(selector.target(), Some(addr(3)));
        assert_eq!(selector.retry_delay(Attempt::Connected, MAX_DELAY), MIN_RETRY_DELAY);
        let mut tried = Vec::new();
        for _ in 0..3 {
            tried.extend(selector.target());
            selector.retry_delay(Attempt::Failed, MAX_DELAY);
        }
        tried.sort_unstable();
        assert_eq!(tried, [addr(1), addr(2), addr(3)], "each in turn");
    }

    #[test]
    fn a_refusal_with_an_old_list_hides_no_manager() {
        let mut selector = ManagerSelector::new(Vec::new(), &[]);
        selector.update(&managers_info(&[1, 2, 3], "m1"));
        let mut tried = Vec::new();
        for _ in 0..4 {
            selector.add(&managers_info(&[2, 4], ""));
            tried.extend(selector.target());
            selector.retry_delay(Attempt::Redirected, MAX_DELAY);
        }
        assert_eq!(tried, [1, 2, 3, 4].map(addr));
        let mut moved = managers_info(&[5], "m1");
        moved.managers[0].node_id = "m1".to_owned();
        assert!(selector.add(&moved) && !selector.add(&moved));
        assert_eq!(selector.target(), Some(addr(5)), "the leader's new address");
        selector.update(&moved);
        assert_eq!(selector.all().len(), 1, "the leader's own list replaces all");
    }

    fn addrs(selector: &ManagerSelector) -> Vec<SocketAddr> {
        selector.all().iter().map(|known| known.addr).collect()
    }

    #[test]
    fn a_leader_is_called_where_its_name_led_and_also_after_a_restart() {
        let mut selector = ManagerSelector::new(Vec::new(), &[addr(1)]);
        for _ in 0..2 {
            selector.follow_names();
            selector.handle_session(addr(9), Instant::now());
            selector.update(&managers_info(&[1], "m1"));
            assert_eq!(selector.target(), Some(addr(9)));
            assert_eq!(addrs(&selector), [9, 1].map(addr));
            assert_eq!(selector.found(), selector.all().first());
            selector = ManagerSelector::new(selector.all().to_vec(), &[addr(1)]);
        }
        selector.follow_names();
        selector.handle_session(addr(1), Instant::now());
        selector.update(&managers_info(&[1], "m1"));
        assert_eq!(addrs(&selector), [addr(1)], "the advertised address works again");
        assert_eq!(selector.found(), None);
    }

    #[test]
    fn a_lookup_replaces_only_the_results_of_earlier_lookups() {
        let mut selector = ManagerSelector::new(Vec::new(), &[addr(3)]);
        selector.add(&managers_info(&[1, 2], "m1"));
        selector.handle_lookup(&[1, 3, 8].map(addr));
        assert_eq!(addrs(&selector), [3, 1, 2, 8].map(addr));
        selector.handle_lookup(&[addr(9)]);
        assert_eq!(addrs(&selector), [3, 1, 2, 9].map(addr));
        selector.handle_lookup(&Vec::from_iter((10..200).map(addr)));
        assert_eq!(addrs(&selector)[..3], [3, 1, 2].map(addr));
        assert_eq!(selector.all().len(), MAX_MANAGERS);
    }

    #[test]
    fn a_leader_that_was_lost_is_asked_last() {
        for (leader, others) in [("m1", [2, 3, 1]), ("m2", [3, 1, 2]), ("m3", [1, 2, 3])] {
            for other in 1..=3 {
                let mut selector = ManagerSelector::new(Vec::new(), &[addr(1), addr(2), addr(3)]);
                for _ in 0..other {
                    selector.retry_delay(Attempt::Failed, MAX_DELAY);
                }
                selector.update(&managers_info(&[1, 2, 3], leader));
                selector.retry_delay(Attempt::Connected, MAX_DELAY);
                let tried = others.map(|_| {
                    let target = selector.target();
                    selector.retry_delay(Attempt::Failed, MAX_DELAY);
                    target
                });
                assert_eq!(tried, others.map(|n| Some(addr(n))), "{leader}");
            }
        }
    }

    #[test]
    fn pauses_grow_by_the_round_and_not_far_while_managers_answer() {
        let mut selector = ManagerSelector::new(Vec::new(), &[addr(1), addr(2)]);
        let pauses: Vec<u64> = (0..20)
            .map(|_| {
                u64::try_from(selector.retry_delay(Attempt::Failed, MAX_DELAY).as_millis()).unwrap()
            })
            .collect();
        assert_eq!(pauses[..5], [100, 200, 200, 400, 400]);
        assert_eq!(pauses[19], 8_000);
        selector.update(&managers_info(&[1, 2], ""));
        assert_eq!(
            selector.retry_delay(Attempt::Redirected, MAX_DELAY),
            MAX_ELECTION_DELAY,
            "there is no leader"
        );
        assert_eq!(selector.retry_delay(Attempt::Connected, MAX_DELAY), MIN_RETRY_DELAY);
    }

    #[test]
    fn a_leader_that_is_busy_is_asked_again_but_not_for_ever() {
        let mut selector = ManagerSelector::new(Vec::new(), &[addr(1), addr(2), addr(3)]);
        selector.update(&managers_info(&[1, 2, 3], "m2"));
        let mut pauses = Vec::new();
        for _ in 0..MAX_BUSY_ATTEMPTS {
            pauses.push(selector.retry_delay(Attempt::Busy, MAX_DELAY));
            assert_eq!(selector.target(), Some(addr(2)));
        }
        assert!(
            pauses.is_sorted() && pauses[MAX_BUSY_ATTEMPTS - 1] > MIN_RETRY_DELAY,
            "{pauses:?}"
        );
        selector.retry_delay(Attempt::Busy, MAX_DELAY);
        assert_eq!(selector.leader(), None, "another may lead");
        let others = [selector.target(), {
            selector.retry_delay(Attempt::Busy, MAX_DELAY);
            selector.target()
        }];
        assert_ne!(others[0], others[1], "no other manager is tried twice in a row");
        selector.update(&managers_info(&[1, 2, 3], "m2"));
        selector.retry_delay(Attempt::Failed, MAX_DELAY);
        assert_eq!(selector.leader(), None, "one that does not answer is not waited for");
    }

    #[test]
    fn managers_that_send_a_node_to_and_fro_do_not_make_it_spin() {
        let mut selector = ManagerSelector::new(Vec::new(), &[addr(1), addr(2)]);
        let mut at_once = 0;
        for leader in ["m2", "m1", "m2", "m1", "m2", "m1"] {
            selector.update(&managers_info(&[1, 2], leader));
            at_once += usize::from(selector.retry_delay(Attempt::Redirected, MAX_DELAY).is_zero());
        }
        assert_eq!(at_once, 2, "as many as there are managers");
    }

    #[test]
    fn what_was_kept_comes_before_what_the_user_once_typed() {
        let known = |n: u8| KnownManager { id: format!("m{n}"), addr: addr(n) };
        let file = std::env::temp_dir().join(format!("shoal-selector-{}", std::process::id()));
        save_managers(&file, &[known(2), known(3)]).unwrap();
        let before = load_managers(&file);
        fs::remove_file(&file).unwrap();
        let selector = ManagerSelector::new(before, &[addr(1), addr(3)]);
        let ids: Vec<&str> = selector.all().iter().map(|m| m.id.as_str()).collect();
        assert_eq!(ids, ["m2", "m3", ""]);
        assert!(load_managers(&file).is_empty());
    }

    #[test]
    fn beats_keep_within_a_tenth_of_their_period() {
        let at = |random| heartbeat_delay(Duration::from_secs(1), random).as_millis();
        assert_eq!([at(0.0), at(0.5), at(1.0)], [900, 1_000, 1_100]);
    }

    const USUAL: Duration = Duration::from_secs(2);

    /// Lets a handshake with this manager time out. Returns its timeout in seconds.
    fn time_out(selector: &mut ManagerSelector, manager: u8, now: Instant) -> u64 {
        let limit = selector.slowdown.stretch(USUAL, now);
        selector.handle_handshake(addr(manager), Handshake::Late(limit), now);
        limit.as_secs()
    }

    #[test]
    fn timeouts_grow_when_the_leader_or_all_managers_are_late() {
        let now = Instant::now();
        let mut selector = ManagerSelector::new(Vec::new(), &[1, 2, 3].map(addr));
        let mut led = selector.clone();
        assert_eq!([1, 2, 3, 1, 2].map(|n| time_out(&mut selector, n, now)), [2, 2, 2, 4, 8]);
        led.update(&managers_info(&[1, 2, 3], "m2"));
        assert_eq!([2, 2, 2].map(|n| time_out(&mut led, n, now)), [2, 4, 8]);
    }

    #[test]
    fn tcp_gets_more_time_only_while_no_manager_responds() {
        let now = Instant::now();
        let mut selector = ManagerSelector::new(Vec::new(), &[1, 2].map(addr));
        let milliseconds = [1, 2, 1, 2, 1, 2, 1].map(|manager| {
            let timeout = selector.reach_timeout();
            selector.handle_handshake(addr(manager), Handshake::Failed, now);
            timeout.as_millis()
        });
        assert_eq!(milliseconds, [1_500, 1_500, 3_000, 3_000, 6_000, 6_000, 6_000]);
        selector.handle_handshake(addr(2), Handshake::Done(Duration::ZERO), now);
        assert_eq!(selector.reach_timeout(), REACH_TIMEOUT);
    }

    #[test]
    fn dead_managers_and_one_frozen_follower_do_not_slow_the_search() {
        let now = Instant::now();
        let mut selector = ManagerSelector::new(Vec::new(), &[1, 2, 3].map(addr));
        for manager in [1, 2, 3].repeat(10) {
            selector.handle_handshake(addr(manager), Handshake::Failed, now);
        }
        for _ in 0..10 {
            selector.handle_handshake(addr(1), Handshake::Done(Duration::ZERO), now);
            selector.handle_handshake(addr(2), Handshake::Failed, now);
            assert_eq!(time_out(&mut selector, 3, now), 2);
        }
    }

    #[test]
    fn a_session_gets_more_time_only_if_its_silent_leader_was_there_all_along() {
        let now = Instant::now();
        let next_timeout = |meanwhile: Handshake, next_leader: u8| {
            let mut selector = ManagerSelector::new(Vec::new(), &[1, 2, 3].map(addr));
            selector.handle_silence(addr(1), USUAL);
            selector.handle_handshake(addr(2), meanwhile, now);
            selector.handle_session(addr(next_leader), now);
            selector.slowdown.stretch(USUAL, now).as_secs()
        };
        assert_eq!(next_timeout(Handshake::Done(Duration::ZERO), 1), 4);
        assert_eq!(next_timeout(Handshake::Done(Duration::ZERO), 2), 2, "a failover");
        assert_eq!(next_timeout(Handshake::Failed, 1), 2, "a partition");
    }
}
