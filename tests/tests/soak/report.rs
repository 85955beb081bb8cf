//! What a run prints and keeps.

use crate::{
    Options, checks,
    history::{Carried, Entry, Event, Millis, Path},
    inventory::entries,
    world::{NODES, World, name},
};
use anyhow::ensure;
use shoal_tests::Outcome;
use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fs::{self, File},
    io::{BufWriter, Write as _},
    path::PathBuf,
    process::{self, Command},
};

/// Violations of one check that are printed at a time. The file has all.
const SHOWN: usize = 8;
/// Lines of the history and of each log that are printed.
const EXCERPT: usize = 12;
/// Words by which a process says that its own rules are broken.
const ALARMS: [&str; 2] = ["panicked at", "is given to both"];

pub(crate) struct Report {
    seed: u64,
    directory: PathBuf,
    known: BTreeSet<(Millis, &'static str, String)>,
}

impl Report {
    pub(crate) fn begin(world: &World, options: &Options) -> anyhow::Result<Self> {
        let seed = options.seed;
        let directory = env::temp_dir().join(format!("soak-{seed}-{}", process::id()));
        fs::create_dir(&directory)?;
        let time = Outcome::of(Command::new("date").args(["-u", "+%T.%3N"]))?.ok()?;
        world.history.note(format!("seed {seed} at {time} UTC, in {}", world.directory.display()));
        Ok(Self { seed, directory, known: BTreeSet::new() })
    }

    /// Prints new violations, and saves the history if there are any. No step may be under way.
    pub(crate) fn progress(&mut self, world: &World) -> anyhow::Result<()> {
        let history = world.history.all();
        let known = self.known.len();
        for (check, judge) in checks::ALL {
            let mut new = judge(&history);
            new.retain(|(at, what)| self.known.insert((*at, *check, what.clone())));
            for (at, what) in new.iter().take(SHOWN) {
                println!(
                    "VIOLATION of {check} (1 of {}) at {:.1}: {what}",
                    new.len(),
                    *at as f64 / 1e3
                );
            }
        }
        // A long history takes seconds to write, so that waits until there is something to look up.
        if self.known.len() > known { self.write(&history) } else { Ok(()) }
    }

    fn write(&self, history: &[Entry]) -> anyhow::Result<()> {
        let mut file = BufWriter::new(File::create(self.directory.join("history.jsonl"))?);
        for entry in history {
            writeln!(file, "{}", serde_json::to_string(entry)?)?;
        }
        Ok(file.flush()?)
    }

    /// Succeeds if exactly the checks with a planted fault have found something.
    pub(crate) fn end(mut self, world: &World, planted: &[&str]) -> anyhow::Result<()> {
        for node in 0..NODES {
            keep_logs(world, node)?;
            let log = world.node(node).logs() + &fs::read_to_string(others_log(world, node))?;
            for line in log.lines().filter(|line| ALARMS.iter().any(|alarm| line.contains(alarm))) {
                world.history.add(Event::Alarm(format!("{}: {line}", name(node))));
            }
            fs::write(self.directory.join(format!("{}.log", name(node))), log)?;
        }
        self.progress(world)?;
        let history = world.history.all();
        self.write(&history)?;
        let violated: BTreeSet<&str> = self.known.iter().map(|violation| violation.1).collect();
        let expected: BTreeSet<&str> = planted.iter().copied().collect();
        if violated != expected {
            self.evidence(world, &history)?;
        }
        summary(&history);
        let (seed, place) = (self.seed, self.directory.display());
        ensure!(
            violated == expected,
            "seed {seed} violates {violated:?}, with {expected:?} planted; history and logs are in {place}"
        );
        if planted.is_empty() {
            println!("seed {seed} is clean");
        } else {
            println!("each planted fault was found: {}", planted.join(", "));
        }
        println!("history and logs are in {place}");
        Ok(())
    }

    fn evidence(&self, world: &World, history: &[Entry]) -> anyhow::Result<()> {
        let lines = Vec::from_iter(
            self.known.iter().map(|(at, check, what)| format!("{at} {check}: {what}\n")),
        );
        fs::write(self.directory.join("violations.txt"), lines.concat())?;
        for object in ["nodes", "services", "tasks"] {
            if let Ok(all) = world.get(&format!("/{object}")) {
                fs::write(self.directory.join(format!("{object}.json")), format!("{all:#}"))?;
            }
        }
        let first = self.known.first().map_or(0, |violation| violation.0);
        let steps = history.iter().filter(|entry| {
            entry.begin <= first && matches!(entry.event, Event::Note(_) | Event::Harm(_))
        });
        excerpt("the history before the first violation", steps.map(|entry| format!("{entry:?}")));
        for node in 0..NODES {
            let log = world.node(node).logs();
            let warnings =
                log.lines().filter(|line| line.contains("WARN") || line.contains("ERROR"));
            excerpt(&format!("the last warnings of {}", name(node)), warnings.map(str::to_owned));
        }
        Ok(())
    }
}

fn others_log(world: &World, node: usize) -> String {
    world.file(&format!("{}-others.log", name(node)))
}

/// Saves the logs of the processes beside the daemon, which a boot deletes.
pub(crate) fn keep_logs(world: &World, node: usize) -> anyhow::Result<()> {
    let mut kept = File::options().create(true).append(true).open(others_log(world, node))?;
    let run = world.node(node).exec_root();
    for path in entries(&run) {
        if path.extension().is_some_and(|extension| extension == "log") {
            writeln!(
                kept,
                "--- {}\n{}",
                path.display(),
                String::from_utf8_lossy(&fs::read(&path)?)
            )?;
        }
    }
    Ok(())
}

fn excerpt(title: &str, lines: impl Iterator<Item = String>) {
    let lines = Vec::from_iter(lines);
    println!("--- {title}");
    for line in &lines[lines.len().saturating_sub(EXCERPT)..] {
        println!("    {line:.300}");
    }
}

fn summary(history: &[Entry]) {
    let mut groups: BTreeMap<&str, BTreeMap<String, usize>> = BTreeMap::new();
    let mut count = |group: &'static str, kind: &str| {
        *groups.entry(group).or_default().entry(kind.to_lowercase()).or_default() += 1;
    };
    let mut packets =
        BTreeMap::from([Carried::Engine, Carried::Lane, Carried::Plain].map(|kind| (kind, 0)));
    let mut slowest: Millis = 0;
    for entry in history {
        match &entry.event {
            Event::Action(kind) => count("actions", kind),
            Event::Fault(kind) => count("faults", kind),
            Event::Request { path: Path::Closed, error, .. } => {
                count("tries of closed ways", if error.is_some() { "open" } else { "closed" });
            }
            Event::Request { path, error, .. } => {
                count("requests", &format!("{path:?}"));
                if error.is_some() {
                    count("requests that failed", &format!("{path:?}"));
                }
            }
            Event::Inserted(_) => count("rows", "acknowledged"),
            Event::Write { answer, .. } => count("writes to the API", &format!("{answer:?}")),
            Event::Packets { kind, count, .. } => {
                packets.entry(*kind).and_modify(|sum| *sum += count);
            }
            Event::Settled => slowest = slowest.max(entry.end - entry.begin),
            _ => {}
        }
    }
    let named = packets.into_iter().map(|(kind, sum)| (format!("{kind:?}").to_lowercase(), sum));
    groups.insert("packets between nodes", named.collect());
    for (group, kinds) in groups {
        let each = Vec::from_iter(kinds.iter().map(|(kind, count)| format!("{kind} {count}")));
        println!("{} {group}: {}", kinds.values().sum::<usize>(), each.join(", "));
    }
    println!("the longest time to settle: {} s", slowest / 1_000);
}
