//! Configuration of a simulation, derived from the seed: cluster, environment, probability of
//! faults.
use crate::{
    CHECKED, EARLIER, FORMER, OFFLINE, PLAIN, VOLUMES,
    faults::Kind,
    number_of,
    rng::Rng,
    time::{MINUTE, MS, Ns, SEC},
};
use shoal_model::GenericResource;

/// Maximum number of hosts.
const MAX_HOSTS: usize = 7;

/// Configuration of a simulated cluster.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// Number of managers: 1, 3 or 5. They are the first hosts.
    pub(crate) managers: usize,
    /// Number of hosts, including the managers. Each runs an agent.
    pub(crate) hosts: usize,
    /// Number of concurrent clients.
    pub(crate) clients: usize,
    /// Maximum number of services.
    pub(crate) services: usize,
    /// Maximum number of replicas of a service.
    pub(crate) replicas: u64,
    /// Other objects than plain replicated services; `None` in a [`PLAIN`] seed.
    pub(crate) extended: Option<ExtendedWorkload>,
    /// Rebalancing; `None` in most seeds.
    pub(crate) rebalance: Option<Rebalance>,
    /// Secrets and configs; `None` in most seeds.
    pub(crate) dependencies: Option<Dependencies>,
    /// Whether it is a [`VOLUMES`] seed.
    pub(crate) volumes: bool,
    /// Whether it is a [`CHECKED`] seed.
    pub(crate) has_checks: bool,
    /// Whether it is an [`OFFLINE`] seed.
    pub(crate) works_offline: bool,
    /// Whether published ports of services change.
    pub(crate) republishes: bool,
    /// Whether hosts that hold no log are promoted and demoted.
    pub(crate) roles: bool,
    /// Number of objects that a new leader reads at a time for its tables, and of tasks that its
    /// orchestrator processes at a time. Unlimited in most seeds.
    pub(crate) reading: usize,
    /// Certificates of nodes. `None` in most seeds; then all connections are accepted.
    pub(crate) certificates: Option<Certificates>,
    /// Prefix length of networks. Small ones run out of addresses.
    pub(crate) subnet_size: u8,
    /// `TaskHistoryRetentionLimit`.
    pub(crate) history: i64,
    /// CPU (10⁻⁹ cores) and memory (bytes) of each host.
    pub(crate) sizes: Vec<(i64, i64)>,
    /// Zone label of each host.
    pub(crate) zones: Vec<&'static str>,
    /// Duration of the faults.
    pub(crate) fault_period: Ns,
    /// Mean time between two faults, and between two operations of a client.
    pub(crate) fault_gap: Ns,
    pub(crate) client_gap: Ns,
    /// Weight of each kind of fault, in the order of [`Kind::ALL`]. Some kinds are
    /// missing in a seed, so that the effects of others are clear.
    pub(crate) fault_weights: Vec<u64>,
    pub(crate) net: NetConfig,
    pub(crate) disk: DiskConfig,
    /// Maximum difference of a clock from the true time.
    pub(crate) skew: Ns,
    /// Number of entries between snapshots, and of entries kept after one.
    pub(crate) snapshot_every: u64,
    pub(crate) snapshot_keep: u64,
    pub(crate) runtime: RuntimeConfig,
    /// Whether every service gets a last update after the faults. Otherwise updates that were
    /// paused stay so.
    pub(crate) last_update: bool,
}

/// Objects beside plain replicated services.
#[derive(Clone, Debug)]
pub(crate) struct ExtendedWorkload {
    /// Weight of each mode of a service: replicated, global, replicated job, global job. Some are
    /// missing in a seed.
    pub(crate) modes: [u64; 4],
    /// Generic resources of each host: none, a number, or named ones.
    pub(crate) generic: Vec<Vec<GenericResource>>,
}

impl ExtendedWorkload {
    fn of(rng: &mut Rng) -> ExtendedWorkload {
        let mut weight = || if rng.chance(400) { 0 } else { rng.between(1, 4) };
        let modes = [3, weight(), weight(), weight()];
        let generic = (0..MAX_HOSTS).map(|_| generic(rng)).collect();
        ExtendedWorkload { modes, generic }
    }
}

/// Rebalancing of services.
#[derive(Clone, Debug)]
pub(crate) struct Rebalance {
    /// Whether the cluster's label requests it for all services from the start.
    pub(crate) everywhere: bool,
}

/// Seeds out of a thousand that use each newer part of the simulation. The others keep their
/// meaning.
const LATER: u64 = 400;

/// A separate random generator for a newer part. Otherwise seeds without it would change.
fn later(seed: u64, salt: u64) -> Option<Rng> {
    let mut rng = Rng::new(seed & !FORMER ^ salt);
    (seed & (PLAIN | EARLIER) == 0 && rng.chance(LATER)).then_some(rng)
}

impl Rebalance {
    fn of(seed: u64) -> Option<Rebalance> {
        let mut rng = later(seed, 0x5b7e_ad00)?;
        Some(Rebalance { everywhere: rng.chance(500) })
    }
}

/// Operations on secrets and configs.
#[derive(Clone, Debug)]
pub(crate) struct Dependencies {
    /// Requests out of a thousand that concern them or services with references.
    pub(crate) share: u64,
    /// Number of names of each kind. It is small, so that clients conflict.
    pub(crate) names: u64,
}

impl Dependencies {
    fn of(seed: u64) -> Option<Dependencies> {
        let mut rng = later(seed, 0x5ec2_e700).filter(|_| seed & FORMER == 0)?;
        Some(Dependencies { share: rng.between(150, 500), names: rng.between(2, 5) })
    }
}

/// Certificates that expire, and rotations of the root.
#[derive(Clone, Debug)]
pub(crate) struct Certificates {
    /// Lifetime of a node's certificate (`NodeCertExpiry`).
    pub(crate) lifetime: i64,
    pub(crate) rng: Rng,
}

impl Certificates {
    fn of(seed: u64) -> Option<Certificates> {
        let mut rng = later(seed, 0xce47_1f00)?;
        // One hour is the shortest allowed, 90 days is Docker's default.
        let hours = [1, 1, 2, 6, 90 * 24][rng.index(5)];
        Some(Certificates { lifetime: hours * 3_600_000_000_000, rng: rng.fork() })
    }
}

fn reading(seed: u64) -> usize {
    later(seed, 0x7ab1_e500).map_or(usize::MAX, |mut rng| rng.index(8) + 1)
}

/// The only kind of generic resource.
pub(crate) const KIND: &str = "gpu";

fn generic(rng: &mut Rng) -> Vec<GenericResource> {
    let kind = || KIND.to_owned();
    let named = |n| GenericResource::Named { kind: kind(), value: format!("gpu-{n}") };
    match rng.below(3) {
        0 => Vec::new(),
        1 => vec![GenericResource::Discrete { kind: kind(), value: rng.between(1, 3) as i64 }],
        _ => (0..rng.between(1, 3)).map(named).collect(),
    }
}

#[derive(Clone, Debug)]
pub(crate) struct NetConfig {
    /// Minimum and maximum delay in one direction.
    pub(crate) delay: (Ns, Ns),
    /// Messages out of a thousand that are late, lost, or duplicated.
    pub(crate) held_up: u64,
    pub(crate) lost: u64,
    pub(crate) doubled: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct DiskConfig {
    /// Minimum and maximum duration of a flush.
    pub(crate) flush: (Ns, Ns),
    /// Flushes out of a thousand that take up to a second.
    pub(crate) slow: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct RuntimeConfig {
    /// Tasks out of a thousand whose preparation or start fails.
    pub(crate) unprepared: u64,
    pub(crate) unstarted: u64,
    /// Starts out of a thousand that take up to half a minute.
    pub(crate) slow: u64,
    /// Stops out of a thousand that take the whole grace period.
    pub(crate) stubborn: u64,
    /// Tables out of a thousand that need a second attempt.
    pub(crate) plane_fails: u64,
}

impl Config {
    /// A short and busy life, in which hosts stay the same nodes.
    fn with_volumes(number: u64) -> Config {
        let mut plain = Config::of(number | PLAIN);
        plain.fault_weights[Kind::DiskLost as usize] = 0;
        let mut rng = Rng::new(number ^ 0x701c_e500);
        Config {
            volumes: true,
            fault_period: 10 * MINUTE,
            fault_gap: rng.spread(3 * SEC, MINUTE),
            client_gap: rng.spread(2 * SEC, MINUTE),
            last_update: true,
            ..plain
        }
    }

    pub(crate) fn of(seed: u64) -> Config {
        if seed & OFFLINE != 0 {
            return Config { works_offline: true, ..Config::with_volumes(number_of(seed)) };
        }
        if seed & VOLUMES != 0 {
            return Config::with_volumes(number_of(seed));
        }
        let plain = seed & PLAIN != 0;
        // A separate random generator, so that plain seeds keep their meaning.
        let extended = (!plain)
            .then(|| ExtendedWorkload::of(&mut Rng::new(seed & !(EARLIER | FORMER) ^ 0xb40a_d000)));
        let mut rng = Rng::new(number_of(seed) ^ 0x5ee0_c0f1);
        let managers = [1, 3, 5][rng.weighted(&[2, 6, 2])];
        let hosts = (managers + rng.index(4)).clamp(2, MAX_HOSTS);
        // From permanent faults to days with an occasional one.
        let tempo = rng.spread(SEC, 60 * MINUTE);
        let faults = rng.between(15, 45);
        let small = || -> (i64, i64) { (1_000_000_000, 512 << 20) };
        let large = || -> (i64, i64) { (4_000_000_000, 4 << 30) };
        let one_size = rng.chance(500);
        let sizes = (0..hosts)
            .map(|_| if one_size || rng.chance(600) { large() } else { small() })
            .collect();
        let zones = (0..hosts).map(|h| ["east", "west"][h % 2]).collect();
        let kinds = Kind::ALL.len();
        let fault_weights =
            (0..kinds).map(|_| if rng.chance(300) { 0 } else { rng.between(1, 5) }).collect();
        let wide = rng.chance(200);
        // Continents apart: round trips of 200 to 300 ms. Seeds that were saved keep their links.
        let far = seed & FORMER == 0 && later(seed, 0xfa20_ff00).is_some_and(|mut r| r.chance(400));
        Config {
            managers,
            hosts,
            clients: rng.index(3) + 1,
            services: rng.index(4) + 2,
            replicas: rng.between(2, 6),
            extended,
            volumes: false,
            has_checks: seed & CHECKED != 0,
            works_offline: false,
            rebalance: Rebalance::of(seed),
            dependencies: Dependencies::of(seed),
            republishes: seed & FORMER == 0 && later(seed, 0x9047_5000).is_some(),
            roles: seed & FORMER == 0 && later(seed, 0x401e_5000).is_some(),
            reading: reading(seed),
            certificates: Certificates::of(seed),
            subnet_size: if rng.chance(300) { 28 } else { 24 },
            history: [5, 5, 2, 1, 0][rng.index(5)],
            sizes,
            zones,
            fault_period: tempo * faults,
            fault_gap: tempo,
            client_gap: tempo,
            fault_weights,
            net: NetConfig {
                delay: match (far, wide) {
                    (true, _) => (100 * MS, 150 * MS),
                    (false, true) => (5 * MS, 60 * MS),
                    (false, false) => (MS / 10, 2 * MS),
                },
                held_up: rng.between(0, 10),
                lost: [0, 5, 50][rng.index(3)],
                doubled: [0, 5, 50][rng.index(3)],
            },
            disk: DiskConfig {
                flush: if rng.chance(700) { (MS / 5, 5 * MS) } else { (2 * MS, 60 * MS) },
                slow: rng.between(0, 10),
            },
            skew: [0, 5 * MS, SEC, 90 * SEC][rng.weighted(&[3, 3, 2, 1])],
            snapshot_every: rng.between(15, 150),
            snapshot_keep: rng.between(0, 20),
            runtime: RuntimeConfig {
                unprepared: [0, 10, 100][rng.index(3)],
                unstarted: [0, 10, 100][rng.index(3)],
                slow: rng.between(0, 100),
                stubborn: rng.between(0, 200),
                plane_fails: rng.between(0, 50),
            },
            last_update: rng.chance(700),
        }
    }
}
