//! A simulation that a test leads: it has traffic, and no users or faults but those that the test asks for.
use crate::{
    EARLIER,
    clocks::{DAY, WrongClocks},
    config::{Certificates, Config, RuntimeConfig},
    geography::{Geography, Lines},
    manager::Operation,
    rng::Rng,
    time::{SEC, ns},
    traffic::{Load, Served},
    world::World,
};
use shoal_model::{Service, State, docker};
use std::time::Duration;

/// Time that the cluster has to acknowledge a request.
const REQUEST_TIME: Duration = Duration::from_secs(120);
/// Time between two looks at a condition.
const LOOK: Duration = Duration::from_millis(100);

/// Three managers and a worker. Every method that lets time pass checks all invariants, and panics with the first
/// violation.
pub struct Script {
    seed: u64,
    world: World,
}

impl Script {
    /// A cluster whose network, disks and clocks depend on the seed.
    pub fn new(seed: u64) -> Script {
        Script::start(seed, World::with(Script::config(seed), seed, false))
    }

    /// A cluster with certificates, whose clocks the test may move.
    pub fn with_wrong_clocks(seed: u64, managers: usize) -> Script {
        let certificates = Some(Certificates { lifetime: 90 * DAY, rng: Rng::new(seed) });
        let config = Config { managers, certificates, skew: 0, ..Script::config(seed) };
        let mut world = World::with(config, seed, false);
        world.wrong_clocks = Some(WrongClocks::default());
        Script::start(seed, world)
    }

    fn config(seed: u64) -> Config {
        Config {
            managers: 3,
            hosts: 4,
            clients: 1,
            sizes: vec![(4_000_000_000, 4 << 30); 4],
            zones: vec!["east"; 4],
            subnet_size: 24,
            fault_gap: 10 * SEC,
            runtime: RuntimeConfig {
                unprepared: 0,
                unstarted: 0,
                slow: 0,
                stubborn: 0,
                plane_fails: 0,
            },
            ..Config::of(seed | EARLIER)
        }
    }

    fn start(seed: u64, mut world: World) -> Script {
        world.begin_cluster();
        world.begin_traffic();
        let mut script = Script { seed, world };
        script.run(Duration::from_secs(10));
        script
    }

    /// The true state.
    pub fn state(&self) -> &State {
        self.world.checks.state()
    }

    /// The service of this name, which must exist.
    pub fn service(&self, name: &str) -> &Service {
        self.state().service_named(name).expect("the script has created the service")
    }

    /// Time since the start.
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.world.now)
    }

    /// Creates a service.
    pub fn create(&mut self, spec: &docker::ServiceSpec) {
        let name = spec.name.as_deref().unwrap_or_default();
        self.ask(|state| {
            let is_missing = state.service_named(name).is_none();
            is_missing.then(|| Operation::CreateService(Box::new(spec.clone())))
        });
    }

    /// Changes a service's specification. `edit` is repeated until it changes nothing.
    pub fn update(&mut self, name: &str, edit: impl Fn(&mut docker::ServiceSpec)) {
        self.ask(|state| {
            let service = state.service_named(name)?;
            let mut spec = Box::new(service.spec.clone());
            edit(&mut spec);
            let (id, version) = (service.id.clone(), service.meta.version);
            (*spec != service.spec).then_some(Operation::UpdateService { id, version, spec })
        });
    }

    /// The requests to a service, to be changed. There are none at first.
    pub fn load(&mut self, name: &str) -> &mut Load {
        let requests = self.world.requests.as_mut().expect("a script has traffic");
        requests.loads.entry(name.to_owned()).or_default()
    }

    /// Sets the round trips that the leader and the landmarks measure from now on.
    pub fn set_geography(&mut self, geography: Geography) {
        self.world.geography = Some(Lines::new(geography, self.seed));
    }

    /// The id of a host's node.
    pub fn node_id(&self, host: usize) -> &str {
        &self.world.agents[host].node_id
    }

    /// What has become of the requests to a service so far.
    pub fn served(&self, name: &str) -> Served {
        self.world.requests.as_ref().and_then(|r| r.served.get(name)).copied().unwrap_or_default()
    }

    /// Ends the leader's daemon, and starts it again after `away`. Its containers go on.
    pub fn kill_leader(&mut self, away: Duration) {
        let leader = |script: &Script| (0..3).find(|m| script.world.serves(*m));
        self.run_until(REQUEST_TIME, |script| leader(script).is_some());
        let m = leader(self).expect("a majority elects a leader");
        self.world.crash_for(m, ns(away));
    }

    /// Sets some clocks wrong by hours or years.
    pub fn move_clocks(&mut self) {
        self.world.move_clocks();
    }

    /// Sets all clocks right.
    pub fn correct_clocks(&mut self) {
        self.world.correct_clocks();
    }

    /// Whether each host has a session, and a certificate that is valid by its clock.
    pub fn are_all_connected(&self) -> bool {
        let world = &self.world;
        (0..world.config.hosts).all(|host| {
            world.agents[host].session().is_some()
                && world.tls(host).is_some_and(|tls| tls.certificate.is_in_time(world.wall(host)))
        })
    }

    /// Lets time pass.
    pub fn run(&mut self, time: Duration) {
        let end = self.world.now + ns(time);
        let violation = self.world.run_until(end);
        assert!(violation.is_none(), "script with seed {}: {violation:?}", self.seed);
        self.world.now = end;
    }

    /// Lets time pass until `done`, but no more than `most`. Returns whether it is done.
    pub fn run_until(&mut self, most: Duration, mut done: impl FnMut(&Script) -> bool) -> bool {
        let end = self.now() + most;
        while !done(self) {
            if self.now() >= end {
                return false;
            }
            self.run(LOOK);
        }
        true
    }

    /// Sends requests to the leader until `next` finds none to be needed.
    fn ask(&mut self, next: impl Fn(&State) -> Option<Operation>) {
        let end = self.now() + REQUEST_TIME;
        while let Some(operation) = next(self.state()) {
            assert!(self.now() < end, "script with seed {}: refused: {operation:?}", self.seed);
            let leader = (0..self.world.config.managers).find(|m| self.world.serves(*m));
            if let Some(m) = leader.filter(|_| !self.world.clients[0].is_asking()) {
                // As the last attempt, since the next one is made from the state of its time.
                self.world.ask_soon(0, operation, m, u32::MAX);
            }
            self.run(LOOK);
        }
    }
}
