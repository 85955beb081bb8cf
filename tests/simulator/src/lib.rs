//! Simulated clusters: the managers' real cores and the real state. Everything else is modelled
//! (log, disks, network, clocks, hosts, agents, containers, users), in one thread and simulated
//! time.
//!
//! The seed determines everything: the size of the cluster, the requests of users, and the faults
//! with their times. The same seed gives exactly the same events; [`Outcome::trace`] is their
//! fingerprint. Each simulation has three phases: faults, calm, and the verdict, in which the
//! cluster must reach the requested state. The invariants of [`Violation`] are checked at every
//! step.
mod campaign;
mod client;
mod clocks;
mod config;
mod event;
mod failover;
mod faults;
mod geography;
mod identity;
mod invariants;
mod log;
mod manager;
mod net;
mod node;
mod operator;
mod phases;
pub mod release;
mod rng;
mod script;
mod stats;
mod time;
mod trace;
mod traffic;
mod volumes;
mod workload;
mod world;

pub use campaign::{Campaign, simulate_many};
pub use geography::Geography;
pub use invariants::Violation;
pub use script::Script;
pub use stats::Stats;
pub use traffic::{Answers, Load, Served};

use world::World;

/// The result of a seed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// Fingerprint of all events.
    pub trace: u64,
    /// The violated invariant, if there is one.
    pub violation: Option<Violation>,
    /// Counters.
    pub stats: Stats,
}

/// Simulates a seed. With `print` every event is written to the standard output.
pub fn simulate(seed: u64, print: bool) -> Outcome {
    if seed & FAILOVER != 0 {
        return failover::simulate(seed, print);
    }
    if seed & OPERATOR != 0 {
        return operator::simulate(seed, print);
    }
    let mut world = World::new(seed, print);
    let violation = world.run();
    Outcome { seed, trace: world.trace.hash(), violation, stats: world.stats.clone() }
}

/// A line about a failed seed, with the command that repeats it.
pub fn report(outcome: &Outcome) -> String {
    let Outcome { seed, trace, violation, .. } = outcome;
    let (invariant, text) = match violation {
        Some(violation) => (violation.invariant, violation.text.as_str()),
        None => ("nothing", "all invariants hold"),
    };
    let seed = match seed & (VOLUMES | FAILOVER | OPERATOR | CHECKED | OFFLINE) {
        VOLUMES => format!("volumes:{}", seed ^ VOLUMES),
        FAILOVER => format!("failover:{}", seed ^ FAILOVER),
        OPERATOR => format!("operator:{}", seed ^ OPERATOR),
        CHECKED => format!("checked:{}", seed ^ CHECKED),
        OFFLINE => format!("offline:{}", seed ^ OFFLINE),
        REBOOTS => format!("reboots:{}", seed ^ REBOOTS),
        _ => seed.to_string(),
    };
    format!(
        "seed {seed} (trace {trace:016x}): {invariant}: {text}\n  see it again: cargo xtask simulate --seed {seed} --events"
    )
}

/// This bit makes a plain seed: users create only replicated services. The rest of the number keeps
/// its meaning from before there were others, so that old seeds stay useful.
pub const PLAIN: u64 = 1 << 63;

/// This bit makes an earlier seed, without certificates and rebalancing. The rest of the number
/// keeps its meaning from before there were any.
pub const EARLIER: u64 = 1 << 62;

/// This bit makes a former seed, without secrets and configs, and without changes of published
/// ports and roles. The rest of the number keeps its meaning from before there were any.
pub const FORMER: u64 = 1 << 61;

/// This bit makes a seed whose services own volumes, which move, and whose state is restored.
pub const VOLUMES: u64 = 1 << 60;

/// This bit makes a seed with standby copies, backups, alerts and a floating address.
pub const FAILOVER: u64 = 1 << 59;

/// This bit makes a seed in which an operator runs random commands on protected volumes.
pub const OPERATOR: u64 = 1 << 58;

/// This bit makes a seed whose services have readiness checks, which a third of the tasks fail.
pub const CHECKED: u64 = 1 << 57;

/// This bit makes a seed like [`VOLUMES`], whose nodes restart tasks while they reach no manager, and
/// keep them when they return.
pub const OFFLINE: u64 = 1 << 56;

/// These bits make a seed like [`FAILOVER`], whose hosts reboot without a manager, and whose operator
/// takes over by hand meanwhile.
pub const REBOOTS: u64 = FAILOVER | OFFLINE;

/// The number of a seed without its bits.
pub(crate) fn number_of(seed: u64) -> u64 {
    seed & !(PLAIN | EARLIER | FORMER | VOLUMES | FAILOVER | OPERATOR | CHECKED | OFFLINE)
}

/// Seeds that have found a fault. `plain:` stands for [`PLAIN`], `earlier:` for [`EARLIER`],
/// `former:` for [`FORMER`], `volumes:` for [`VOLUMES`], `failover:` for [`FAILOVER`],
/// `operator:` for [`OPERATOR`], `checked:` for [`CHECKED`], `offline:` for [`OFFLINE`], `reboots:` for
/// [`REBOOTS`].
pub fn saved_seeds() -> Vec<u64> {
    let lines = include_str!("../seeds.txt").lines();
    lines.filter_map(|line| parse_seed(line.split_whitespace().next()?)).collect()
}

/// A number, with one of the prefixes of [`saved_seeds`] or without.
pub fn parse_seed(word: &str) -> Option<u64> {
    let (mark, number) = match word.split_once(':') {
        Some(("plain", number)) => (PLAIN, number),
        Some(("earlier", number)) => (EARLIER, number),
        Some(("former", number)) => (FORMER, number),
        Some(("volumes", number)) => (VOLUMES, number),
        Some(("failover", number)) => (FAILOVER, number),
        Some(("operator", number)) => (OPERATOR, number),
        Some(("checked", number)) => (CHECKED, number),
        Some(("offline", number)) => (OFFLINE, number),
        Some(("reboots", number)) => (REBOOTS, number),
        Some(_) => return None,
        None => (0, word),
    };
    number.parse().ok().map(|n: u64| n | mark)
}
