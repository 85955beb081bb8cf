//! Turns findings into alerts: each is sent once when it has lasted, and once when it has ended.
//! `shoal-alerts` and the simulator call it.
//! It must not use a clock, a file or the network.
//!
//! An alert is a fault and its object, never the text, which has counts and ages in it. Nothing is
//! queued: a receiver that was away gets what differs by then from what it has accepted.
mod chat;
mod formats;
#[cfg(test)]
mod tests;

pub use chat::Chat;
pub use formats::{Request, request};

use shoal_model::{
    ClusterStatus, Fault, Finding, Timestamp,
    alerts::{Alert, Mutes, Receiver, ReceiverKind},
};
use std::{collections::BTreeMap, time::Duration};

/// Alertmanager ends the alerts that are not sent again.
const REFRESH: Duration = Duration::from_secs(60);
/// Nodes may take this long to report to a new leader, which resolves nothing before.
const WARM_UP: Duration = Duration::from_secs(15);
/// Most open alerts of a receiver, and bytes of each text, so that they fit into a record. The less
/// severe ones wait.
const MAX_ALERTS: usize = 100;
const MAX_TEXT: usize = 1_000;

type Key = (Fault, String);

fn key(finding: &Finding) -> Key {
    (finding.fault, finding.object.clone())
}

/// The changes that one request tells of.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Message {
    /// The alerts that are new or have become worse.
    pub firing: Vec<Finding>,
    /// Those that have ended.
    pub resolved: Vec<Finding>,
}

/// How long a finding has been seen, and for how long it has been gone since.
#[derive(Default)]
struct Seen {
    present: Duration,
    absent: Duration,
}

/// The alerts of one receiver. Call [`Self::handle_status`] regularly, and [`Self::handle_delivered`]
/// when the receiver has accepted the message that it has returned.
#[derive(Default)]
pub struct Alerter {
    delivered: BTreeMap<Key, Alert>,
    seen: BTreeMap<Key, Seen>,
    age: Duration,
}

impl Alerter {
    /// Goes on from what an earlier leader has delivered.
    pub fn new(delivered: Vec<Alert>) -> Alerter {
        let seen = delivered.iter().map(|alert| (key(&alert.finding), Seen::default())).collect();
        let age = if delivered.is_empty() { WARM_UP } else { Duration::ZERO };
        let delivered = delivered.into_iter().map(|alert| (key(&alert.finding), alert)).collect();
        Alerter { delivered, seen, age }
    }

    /// The alerts that the receiver has, and that have not ended.
    pub fn delivered(&self) -> Vec<Alert> {
        self.delivered.values().cloned().collect()
    }

    /// Takes the status, `elapsed` after the last one. Returns what the receiver has to be told.
    pub fn handle_status(
        &mut self,
        status: &ClusterStatus,
        elapsed: Duration,
        receiver: &Receiver,
        mutes: &Mutes,
    ) -> Option<Message> {
        let (now, delay) = (status.time_nano, Duration::from_secs(receiver.delay.into()));
        let wanted = status.findings.iter().filter(|one| one.severity <= receiver.severity);
        // The worst comes first, and replaces the others of its key.
        let present: BTreeMap<Key, &Finding> = wanted.rev().map(|one| (key(one), one)).collect();
        self.observe(status, &present, elapsed, delay);

        let ended = self.delivered.iter().filter(|(key, _)| !self.seen.contains_key(key));
        let mut resolved = Vec::from_iter(ended.map(|(_, alert)| alert.finding.clone()));
        let mut room = MAX_ALERTS.saturating_sub(self.delivered.len() - resolved.len());
        let mut present = Vec::from_iter(present);
        present.sort_by_key(|(_, finding)| finding.severity);
        let mut firing = Vec::new();
        for (key, finding) in present.into_iter().filter(|it| !is_muted(mutes, it.1, now)) {
            // A takeover is over when it shows, so waiting tells nothing.
            let has_lasted = self.seen[&key].present >= delay || key.0 == Fault::VolumeTakenOver;
            match self.delivered.get(&key).map(|alert| &alert.finding) {
                Some(sent) if finding.severity < sent.severity => {
                    // The severity is a label there, so the worse alert is another one.
                    resolved.extend(
                        (receiver.kind == ReceiverKind::Alertmanager).then(|| sent.clone()),
                    );
                    firing.push(bounded(finding, sent.since));
                }
                None if has_lasted && room > 0 => {
                    room -= 1;
                    firing
                        .push(bounded(finding, Some(finding.since.map_or(now, |it| it.min(now)))));
                }
                _ => {}
            }
        }
        if receiver.kind == ReceiverKind::Alertmanager {
            let is_due = |alert: &&Alert| now < alert.sent || now.since(alert.sent) >= REFRESH;
            let due = self.delivered.values().filter(is_due).map(|alert| alert.finding.clone());
            firing.extend(due.filter(|finding| !resolved.contains(finding)));
        }
        Some(Message { firing, resolved }).filter(|message| *message != Message::default())
    }

    /// Notes that the receiver has accepted a message.
    pub fn handle_delivered(&mut self, message: Message, now: Timestamp) {
        for finding in message.resolved {
            self.delivered.remove(&key(&finding));
        }
        for finding in message.firing {
            self.delivered.insert(key(&finding), Alert { finding, sent: now });
        }
    }

    /// A finding that comes and goes adds up its time, and is forgotten after twice the delay.
    fn observe(
        &mut self,
        status: &ClusterStatus,
        present: &BTreeMap<Key, &Finding>,
        elapsed: Duration,
        delay: Duration,
    ) {
        self.age += elapsed;
        let is_complete = status.omitted == 0 && self.age >= WARM_UP;
        // A node that is down reports nothing of its disk, its clock and so on.
        let is_hidden = |(fault, object): &Key| {
            let is_down = |one: &Finding| one.fault == Fault::NodeDown && one.object == *object;
            *fault != Fault::NodeDown && status.findings.iter().any(is_down)
        };
        self.seen.retain(|key, seen| {
            if present.contains_key(key) {
                *seen = Seen { present: seen.present + elapsed, absent: Duration::ZERO };
            } else if is_complete && !is_hidden(key) || !self.delivered.contains_key(key) {
                seen.absent += elapsed;
            }
            seen.absent <= delay * 2
        });
        for key in present.keys() {
            self.seen.entry(key.clone()).or_default();
        }
    }
}

fn is_muted(mutes: &Mutes, finding: &Finding, now: Timestamp) -> bool {
    let fault = formats::name_of(finding.fault);
    let names = finding.object.split([' ', ',']).chain(["all", &fault, &finding.object]);
    names.filter_map(|name| mutes.get(&name.to_lowercase())).any(|until| now < *until)
}

fn bounded(finding: &Finding, since: Option<Timestamp>) -> Finding {
    let [what, remedy] = [&finding.what, &finding.remedy]
        .map(|text| formats::cut(&text.replace(char::is_control, " "), MAX_TEXT));
    Finding { what, remedy, since, ..finding.clone() }
}
