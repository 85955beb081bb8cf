//! Words the verdicts for one client.
use super::{
    Evidence,
    admission::Verdict,
    reach::{Key, Member},
    records::Source,
};
use shoal_common::durations::words;
use shoal_model::some_of;
use shoal_policy::{Cut, Cuts};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

/// Lines about connections. Certain cuts come first, and then the most open connections.
const MAX_LINES: usize = 50;
/// Characters of a caller or target: a hostname with a port.
const MAX_NAME: usize = 270;

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Caller {
    Named(String),
    Proxy,
    /// `None`: its address is not known.
    Client(Option<IpAddr>),
}

impl From<Source> for Caller {
    fn from(client: Source) -> Caller {
        match client {
            Source::Client(address) => Caller::Client(Some(address)),
            Source::Host => Caller::Named("a process on a node".to_owned()),
            Source::OtherClients | Source::Member(_) => Caller::Client(None),
        }
    }
}

pub(super) struct Report<'a> {
    visible: Option<&'a BTreeSet<Key>>,
    lines: BTreeMap<Subject, Tally>,
    watched_seconds: BTreeMap<String, u64>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Subject {
    target: String,
    caller: Caller,
    verdict: Verdict,
}

#[derive(Default)]
struct Tally {
    open: u64,
    clients: BTreeSet<IpAddr>,
}

impl<'a> Report<'a> {
    pub(super) fn new(visible: Option<&'a BTreeSet<Key>>) -> Report<'a> {
        Report { visible, lines: BTreeMap::new(), watched_seconds: BTreeMap::new() }
    }

    pub(super) fn sees(&self, member: &Member) -> bool {
        self.visible.is_none_or(|own| own.contains(&member.key))
    }

    pub(super) fn caller(&self, caller: &Member, next: &Member) -> Caller {
        Caller::Named(match caller.key {
            _ if !self.sees(caller) => "a caller outside your stacks".to_owned(),
            Key::Container(_) => format!("container {}", caller.name),
            key if key != next.key => format!("{} (then {})", caller.name, next.name),
            _ => caller.name.clone(),
        })
    }

    pub(super) fn target<'m>(&self, target: &'m Member) -> &'m str {
        if self.sees(target) { &target.name } else { "(outside your stacks)" }
    }

    /// The outside clients of one port share a line.
    pub(super) fn add(&mut self, mut caller: Caller, target: String, open: u64, verdict: Verdict) {
        if verdict == Verdict::Admitted {
            return;
        }
        tracing::debug!(?caller, to = target, open, ?verdict, "a deployment would affect a call");
        let client = if let Caller::Client(address) = &mut caller { address.take() } else { None };
        let tally = self.lines.entry(Subject { target, caller, verdict }).or_default();
        tally.open = tally.open.saturating_add(open);
        tally.clients.extend(client);
    }

    pub(super) fn add_watch(&mut self, service: &Member, seconds: u64) {
        if self.sees(service) {
            let longest = self.watched_seconds.entry(service.name.clone()).or_default();
            *longest = seconds.max(*longest);
        }
    }

    pub(super) fn finish(self, evidence: &Evidence) -> Cuts {
        let mut cuts = Cuts { records: Some(self.coverage(evidence)), ..Cuts::default() };
        let mut lines = Vec::from_iter(self.lines);
        lines.sort_by_key(|(subject, tally)| {
            (matches!(subject.verdict, Verdict::Unknown(_)), Reverse(tally.open))
        });
        let left_out = lines.len().saturating_sub(MAX_LINES);
        for (subject, tally) in lines.into_iter().take(MAX_LINES) {
            let caller = printable(&name_of(subject.caller, &tally.clients));
            let target = printable(&subject.target);
            match subject.verdict {
                Verdict::Rejected(reason) => {
                    let reason = reason.to_string();
                    cuts.connections.push(Cut { caller, target, open: tally.open, reason });
                }
                Verdict::Unknown(doubt) => {
                    cuts.gaps
                        .push(format!("{caller} connects to {target}, which may fail: {doubt}"));
                }
                Verdict::Admitted => {}
            }
        }
        if left_out > 0 {
            cuts.gaps.push(format!("affected calls that are not listed: {left_out}"));
        }
        cuts.gaps.extend(evidence.gaps.iter().cloned());
        cuts
    }

    fn coverage(&self, evidence: &Evidence) -> String {
        let mut text = "open connections and the last minute".to_owned();
        if evidence.requests.as_ref().is_some_and(|requests| !requests.pairs.is_empty()) {
            text.push_str(", and up to 5 minutes of proxied requests");
        }
        let watches = self.watched_seconds.iter().map(|(service, seconds)| {
            format!("{service} for {}", words(Duration::from_secs(*seconds)).to_lowercase())
        });
        if let Some(watches) = some_of(watches) {
            text.push_str(&format!(" (watched: {watches})"));
        }
        text
    }
}

fn name_of(caller: Caller, clients: &BTreeSet<IpAddr>) -> String {
    match (caller, some_of(clients.iter())) {
        (Caller::Named(name), _) => name,
        (Caller::Proxy, _) => "the HTTP proxy".to_owned(),
        (Caller::Client(_), Some(address)) if clients.len() == 1 => format!("client {address}"),
        (Caller::Client(_), Some(addresses)) => format!("a group of clients ({addresses})"),
        (Caller::Client(_), None) => "a group of further clients".to_owned(),
    }
}

/// Containers choose the hostnames that they resolve, and these lines go to a terminal.
fn printable(text: &str) -> String {
    text.chars().take(MAX_NAME).flat_map(char::escape_default).collect()
}
