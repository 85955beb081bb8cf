//! Watches `shoal status` during a trial, and decides whether it names the cause.

use anyhow::ensure;
use parking_lot::Mutex;
use regex::Regex;
use serde::Deserialize;
use shoal_tests::{engine_api, probes::now};
use std::{
    collections::BTreeSet,
    fmt,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    thread,
    time::Duration,
};

/// The status must name a cause within this time from the fault's beginning.
pub(crate) const NAMING_LIMIT: Duration = Duration::from_secs(30);
const FIRST_LOOK: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(3);

/// Figures that change while a finding stays the same.
static FIGURES: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\d+ ?(m?s|min|%)").expect("the pattern is valid"));

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Finding {
    fault: String,
    object: String,
    what: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}: {}", self.fault, self.object, self.what)
    }
}

/// A finding that was not there before the fault.
#[derive(Clone, Debug)]
pub(crate) struct Sighting {
    /// When it first appeared, from the fault's beginning.
    pub(crate) after: Duration,
    pub(crate) finding: Finding,
}

/// What the status made of a fault.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Naming {
    /// It named the cause after this time.
    Cause(Duration),
    /// It had only findings with these codes.
    Other(BTreeSet<String>),
    Silent,
}

/// `cause` is a regular expression for a finding's code, object and text.
pub(crate) fn naming(sightings: &[Sighting], cause: Option<&Regex>) -> Naming {
    let names_it = |sighting: &&Sighting| {
        cause.is_some_and(|cause| cause.is_match(&sighting.finding.to_string()))
    };
    if let Some(after) = sightings.iter().filter(names_it).map(|sighting| sighting.after).min() {
        return Naming::Cause(after);
    }
    let codes =
        BTreeSet::from_iter(sightings.iter().map(|sighting| sighting.finding.fault.clone()));
    if codes.is_empty() { Naming::Silent } else { Naming::Other(codes) }
}

#[derive(Default)]
struct Seen {
    known: BTreeSet<String>,
    sightings: Vec<Sighting>,
}

impl Seen {
    fn is_new(&mut self, finding: &Finding) -> bool {
        self.known.insert(FIGURES.replace_all(&finding.to_string(), "").into_owned())
    }

    fn add(&mut self, after: Duration, findings: Vec<Finding>) {
        for finding in findings {
            if self.is_new(&finding) {
                self.sightings.push(Sighting { after, finding });
            }
        }
    }
}

/// Asks one manager for the status. Its threads end after it is dropped.
pub(crate) struct Watcher {
    socket: PathBuf,
    seen: Arc<Mutex<Seen>>,
}

impl Watcher {
    /// Notes the findings that are there already.
    pub(crate) fn new(socket: PathBuf) -> anyhow::Result<Self> {
        let mut seen = Seen::default();
        seen.add(Duration::ZERO, findings(&socket)?);
        seen.sightings.clear();
        Ok(Self { socket, seen: Arc::new(Mutex::new(seen)) })
    }

    pub(crate) fn start(&self, begin: Duration) {
        let socket = self.socket.clone();
        let seen = Arc::downgrade(&self.seen);
        thread::spawn(move || {
            thread::sleep(FIRST_LOOK);
            while seen.strong_count() > 0 {
                let socket = socket.clone();
                let seen = seen.clone();
                // A request that waits for a lost node must not delay the next one.
                thread::spawn(move || {
                    let found = findings(&socket).unwrap_or_else(|error| vec![no_answer(&error)]);
                    if let Some(seen) = seen.upgrade() {
                        seen.lock().add(now() - begin, found);
                    }
                });
                thread::sleep(INTERVAL);
            }
        });
    }

    pub(crate) fn sightings(&self) -> Vec<Sighting> {
        self.seen.lock().sightings.clone()
    }
}

fn findings(socket: &Path) -> anyhow::Result<Vec<Finding>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Status {
        findings: Option<Vec<Finding>>,
    }
    let response = engine_api(socket, "GET", "/shoal/status", "")?;
    ensure!(response.status == 200, "the status answers {}: {}", response.status, response.body);
    let status: Status = serde_json::from_str(&response.body)?;
    Ok(status.findings.unwrap_or_default())
}

/// Leaves out the error's text, which could match the pattern of a cause.
fn no_answer(error: &anyhow::Error) -> Finding {
    eprintln!("cannot get the status: {error:#}");
    Finding { fault: "no-answer".into(), object: String::new(), what: String::new() }
}

#[test]
fn only_a_new_finding_that_matches_names_the_cause() {
    let finding = |fault: &str, what: &str| Finding {
        fault: fault.into(),
        object: "node node2".into(),
        what: what.into(),
    };
    let cause = Regex::new("node-down|packet-loss").unwrap();
    let mut seen = Seen::default();
    seen.is_new(&finding("packet-loss", "it loses 3 %"));
    seen.add(FIRST_LOOK, vec![finding("packet-loss", "it loses 20 %")]);
    assert_eq!(naming(&seen.sightings, Some(&cause)), Naming::Silent);
    seen.add(FIRST_LOOK, vec![finding("tasks-missing", "")]);
    assert_eq!(
        naming(&seen.sightings, Some(&cause)),
        Naming::Other(["tasks-missing".into()].into())
    );
    seen.add(INTERVAL, vec![finding("node-down", "silent for 3 s")]);
    seen.add(INTERVAL * 2, vec![finding("node-down", "silent for 6 s")]);
    assert_eq!(naming(&seen.sightings, Some(&cause)), Naming::Cause(INTERVAL));
}
