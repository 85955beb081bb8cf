//! The simulated world: hosts, network, and the event loop.
use crate::{
    client::Client,
    clocks::WrongClocks,
    config::Config,
    event::{Event, Heap},
    faults::Faults,
    identity::Identities,
    invariants::{Checks, Violation},
    log::{Disk, Peer},
    manager::Leadership,
    net::Net,
    node::{Agent, Conn},
    number_of,
    rng::Rng,
    stats::{Count, Stats},
    time::{EPOCH, Ns},
    trace::Trace,
    traffic::Requests,
    volumes::Volumes,
};
use shoal_model::Timestamp;
use std::collections::BTreeMap;

/// Maximum number of events. The longest simulation without a bug has a twentieth of it.
const MAX_EVENTS: u64 = 5_000_000;

pub(crate) struct World {
    pub(crate) now: Ns,
    pub(crate) heap: Heap,
    pub(crate) config: Config,
    pub(crate) rng: Rng,
    pub(crate) net: Net,
    pub(crate) hosts: Vec<Host>,
    /// Raft state of the managers; manager `m` is on host `m`.
    pub(crate) peers: Vec<Peer>,
    /// State of each manager while it leads.
    pub(crate) leaderships: Vec<Option<Leadership>>,
    pub(crate) agents: Vec<Agent>,
    pub(crate) conns: BTreeMap<u64, Conn>,
    pub(crate) clients: Vec<Client>,
    pub(crate) faults: Faults,
    /// Certificates, if the seed has them.
    pub(crate) identities: Option<Identities>,
    /// Set if an operator moves the clocks.
    pub(crate) wrong_clocks: Option<WrongClocks>,
    /// Traffic, if a script leads the simulation.
    pub(crate) requests: Option<Requests>,
    /// Only a script may have one.
    pub(crate) geography: Option<crate::geography::Lines>,
    pub(crate) volumes: Volumes,
    pub(crate) checks: Checks,
    pub(crate) stats: Stats,
    pub(crate) trace: Trace,
    /// Counter for ids.
    pub(crate) serial: u64,
    /// When the faults ended.
    pub(crate) calm: Option<Ns>,
    pub(crate) done: bool,
}

/// A machine and the daemon on it.
pub(crate) struct Host {
    /// Whether the daemon runs.
    pub(crate) up: bool,
    /// Whether the host has power. Without power, no connection is closed.
    pub(crate) power: bool,
    /// Number of starts of the daemon. Events of earlier ones are ignored.
    pub(crate) boot: u32,
    /// The host is paused until then.
    pub(crate) paused_until: Ns,
    /// Difference of its clock from the true time.
    pub(crate) skew: i64,
    /// Set if the host loses power during its manager's next write: the duration of the outage.
    pub(crate) power_loss_pending: Option<Ns>,
    /// Since when the daemon is not running.
    pub(crate) down_since: Ns,
}

impl World {
    pub(crate) fn new(seed: u64, print: bool) -> World {
        let mut world = World::with(Config::of(seed), seed, print);
        world.begin();
        world
    }

    /// A world in which nothing is scheduled yet.
    pub(crate) fn with(config: Config, seed: u64, print: bool) -> World {
        let mut rng = Rng::new(number_of(seed));
        let net = Net::new(config.net.clone(), rng.fork(), config.hosts + config.clients);
        let mut skews = rng.fork();
        let host = |_| Host {
            up: true,
            power: true,
            boot: 0,
            paused_until: 0,
            power_loss_pending: None,
            skew: skews.between(0, config.skew * 2) as i64 - config.skew as i64,
            down_since: 0,
        };
        let hosts: Vec<Host> = (0..config.hosts).map(host).collect();
        let skews: Vec<i64> = hosts.iter().map(|host| host.skew).collect();
        World {
            now: 0,
            heap: Heap::default(),
            net,
            peers: (0..config.managers).map(|_| Peer::start(Disk::default())).collect(),
            leaderships: (0..config.managers).map(|_| None).collect(),
            agents: (0..config.hosts).map(Agent::new).collect(),
            conns: BTreeMap::new(),
            clients: (0..config.clients).map(|_| Client::new(rng.fork())).collect(),
            faults: Faults::new(rng.fork()),
            checks: Checks::new(&config, print),
            stats: Stats::default(),
            trace: Trace::new(print),
            identities: Identities::of(&config, &skews),
            wrong_clocks: None,
            requests: None,
            geography: None,
            volumes: Volumes::default(),
            serial: 0,
            calm: None,
            done: false,
            rng: rng.fork(),
            hosts,
            config,
        }
    }

    /// Schedules an event after `delay`.
    pub(crate) fn after(&mut self, delay: Ns, event: Event) {
        self.heap.push(self.now + delay, event);
    }

    /// Time of a host's clock.
    pub(crate) fn wall(&self, host: usize) -> Timestamp {
        let true_time = EPOCH + i64::try_from(self.now).unwrap_or(i64::MAX / 2);
        Timestamp(true_time + self.hosts[host].skew)
    }

    /// Monotonic time.
    pub(crate) fn uptime(&self) -> Timestamp {
        Timestamp(i64::try_from(self.now).unwrap_or(i64::MAX))
    }

    pub(crate) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Adds something other than an event to the fingerprint.
    pub(crate) fn note(&mut self, word: &'static str, a: u64, b: u64) {
        self.trace.note(self.now, (word, a, b));
    }

    /// Runs the simulation. Returns the first violation.
    pub(crate) fn run(&mut self) -> Option<Violation> {
        self.run_until(Ns::MAX)
    }

    /// The same, but no event after `end` happens.
    pub(crate) fn run_until(&mut self, end: Ns) -> Option<Violation> {
        let mut events = 0;
        while !self.done {
            if let Some(violation) = self.checks.violation() {
                return Some(violation);
            }
            let Some((at, event)) = self.heap.pop(end) else { break };
            self.now = at;
            if let Some(host) = self.host_of(&event)
                && self.hosts[host].paused_until > at
            {
                let resumes = self.hosts[host].paused_until;
                self.heap.push(resumes, event);
                continue;
            }
            self.trace.note(at, event.digest());
            self.stats.add(Count::Events);
            events += 1;
            if events > MAX_EVENTS {
                return Some(Violation {
                    invariant: "convergence",
                    text: format!("more than {MAX_EVENTS} events: something never rests"),
                });
            }
            self.happen(event);
        }
        self.stats.simulated = self.now;
        self.stats.seeds = 1;
        self.checks.violation()
    }

    /// The host of an event.
    pub(crate) fn host_of(&self, event: &Event) -> Option<usize> {
        match event {
            Event::Hello { conn } | Event::Up { conn, .. } => {
                self.conns.get(conn).map(|c| c.manager)
            }
            Event::Down { conn, .. } => self.conns.get(conn).map(|c| c.agent),
            _ => event.host(),
        }
    }

    fn boots(&self, host: usize, boot: u32) -> bool {
        self.hosts[host].up && self.hosts[host].boot == boot
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Peer { from, to, message } => self.handle_peer_message(to, from, &message),
            Event::Flushed { m, boot } if self.boots(m, boot) => {
                self.flushed(m);
                self.update_election_timers();
            }
            Event::Election { m, timer } => self.election_timeout(m, timer),
            Event::MajorityTimeout { m, timer } => self.no_majority(m, timer),
            Event::Resend { m, to, term } => self.resend(m, to, term),
            Event::Apply { m, boot } if self.boots(m, boot) => self.apply_next(m),
            Event::Reconcile { m, leadership, wake } => self.reconcile(m, leadership, wake),
            Event::SendAssignments { m, leadership } => self.send_assignments(m, leadership),
            Event::WriteReports { m, leadership } => self.write_reports(m, leadership),
            Event::CheckNodes { m, leadership } => self.check_nodes(m, leadership),
            Event::CheckRotation { m, leadership, look } => {
                self.check_rotation(m, leadership, look)
            }
            Event::Renew { host, boot, timer } if self.boots(host, boot) => {
                self.renewal_due(host, timer);
            }
            Event::Issue { host, boot, m } => self.handle_certificate_request(host, boot, m),
            Event::Issued { host, boot, issued } if self.boots(host, boot) => {
                self.handle_certificate(host, issued);
            }
            Event::CertificateEnds { host, end } => self.check_ended(host, end),
            Event::ImpersonateManager => self.impersonate_manager(),
            Event::Hello { conn } => self.handle_hello(conn),
            Event::Up { conn, message } => self.handle_agent_message(conn, message),
            Event::Down { conn, message } => self.handle_manager_message(conn, message),
            Event::Probe { conn } => self.probe(conn),
            Event::ConnectTimeout { conn } => self.handle_connect_timeout(conn),
            Event::Connect { host, boot } if self.boots(host, boot) => self.connect(host),
            Event::Report { host, boot } if self.boots(host, boot) => self.send_reports(host),
            Event::Plane { host, boot } if self.boots(host, boot) => self.plane_done(host),
            Event::Runner { host, boot, task, step } if self.boots(host, boot) => {
                self.runner_step(host, &task, step);
            }
            Event::Exit { host, container, code } => self.container_exits(host, container, code),
            Event::Traffic { host } => self.report_traffic(host),
            Event::FollowTraffic { m, leadership } => self.follow_traffic(m, leadership),
            Event::Client { client } => self.start_operation(client),
            Event::SendOperation { client, request } => self.send_operation(client, request),
            Event::Request { client, request, m } => self.handle_request(client, request, m),
            Event::Answer { client, request, reply } => self.handle_answer(client, request, reply),
            Event::RequestTimeout { client, request } => {
                self.handle_request_timeout(client, request)
            }
            Event::Volume(event) => self.handle_volume_event(event),
            Event::Fault => self.fault(),
            Event::PowerLossDuringWrite { host } => self.lose_power_during_write(host),
            Event::Undo(undo) => self.undo(undo),
            Event::Calm => self.begin_calm(),
            Event::CheckConvergence => self.check_convergence(),
            // Events of a daemon that has ended.
            Event::Flushed { .. }
            | Event::Apply { .. }
            | Event::Connect { .. }
            | Event::Report { .. }
            | Event::Plane { .. }
            | Event::Renew { .. }
            | Event::Issued { .. }
            | Event::Runner { .. } => {}
        }
    }
}
