//! Bans: clients that are kept from all published ports for some time.
//!
//! The work of a change depends on its own size, and not on the number of bans.
mod cluster;

pub use cluster::{BanUpdate, ClusterBans};

use crate::{ClientPrefix, ControlError, ErrorKind, Timestamp};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

/// Most bans of a cluster, or of a node without one. Further ones are refused.
pub const MAX_BANS: usize = 131_072;
/// Most clients in one request, which is one proposal to the store.
pub const MAX_BANS_AT_ONCE: usize = 10_000;
/// Most clients in one of the changes that describe a list.
const MAX_GROUP: usize = 1_000;

/// The longest ban that a worker can make: a week, as in fail2ban's jail `recidive`.
const MAX_WORKER_SECONDS: u64 = 7 * 24 * 3_600;
/// The shortest prefixes that a worker can ban, of IPv4 and IPv6: those of one site.
const WORKER_PREFIX_V4: u8 = 24;
const WORKER_PREFIX_V6: u8 = 48;

/// The end of a ban, and where it was made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ban {
    /// Its end, or [`Ban::FOR_EVER`].
    pub until: Timestamp,
    /// Id of the node that has asked for this end. Nodes get its host name instead.
    pub node: Arc<str>,
}

impl Ban {
    /// The end of a ban that lasts until it is lifted.
    pub const FOR_EVER: Timestamp = Timestamp(i64::MAX);
}

/// Bans clients, or lifts their bans.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BanChange {
    /// The clients.
    pub clients: Vec<ClientPrefix>,
    /// Their ban from now on, if any.
    pub ban: Option<Ban>,
}

impl BanChange {
    /// Converts its time from a clock that shows `from` to one that shows `to` at the same moment.
    pub fn change_clock(&mut self, from: Timestamp, to: Timestamp) {
        if let Some(ban) = self.ban.as_mut().filter(|ban| ban.until != Ban::FOR_EVER) {
            ban.until = to.after(ban.until.since(from));
        }
    }
}

/// What a user asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BanRequest {
    /// The clients, [`MAX_BANS_AT_ONCE`] at most.
    pub clients: Vec<ClientPrefix>,
    /// What happens to them.
    pub action: BanAction,
}

/// To ban, or to lift bans.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BanAction {
    /// Bans them. A ban that ends later stays as it is, so that fail2ban on one node shortens
    /// neither an operator's ban nor that of another node.
    Ban {
        /// For how long. `None`: for ever.
        seconds: Option<u64>,
    },
    /// Lifts their bans.
    Lift {
        /// Only those that the asking node has made. A worker can lift no others.
        own: bool,
    },
}

/// What a request has done.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct BanOutcome {
    /// Number of bans that were made, prolonged or lifted.
    pub changed: usize,
    /// Whether it holds for a cluster, and not for one node alone.
    pub cluster: bool,
    /// What is not as the user may expect.
    pub warnings: Vec<String>,
    /// Seconds that the bans last, if that is less than was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shortened_to: Option<u64>,
}

/// A ban as the API lists it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedBan {
    /// Who is banned.
    pub client: ClientPrefix,
    /// Seconds until it ends, rounded up. `None`: never.
    pub seconds: Option<u64>,
    /// Host name of the node that has made it.
    pub node: String,
    /// Whether it holds for the cluster, and not for this node alone.
    pub cluster: bool,
}

/// Bans by their clients and by their ends.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BanList {
    bans: BTreeMap<ClientPrefix, Ban>,
    ends: BTreeSet<(Timestamp, ClientPrefix)>,
}

impl BanList {
    /// Number of bans, with those that have ended and are not removed yet.
    pub fn len(&self) -> usize {
        self.bans.len()
    }

    /// Whether [`BanList::len`] is zero.
    pub fn is_empty(&self) -> bool {
        self.bans.is_empty()
    }

    /// The ban of exactly this prefix, unless it has ended.
    pub fn get(&self, client: &ClientPrefix, now: Timestamp) -> Option<&Ban> {
        self.bans.get(client).filter(|ban| ban.until > now)
    }

    /// All banned clients, those whose bans end first at the beginning.
    pub fn clients(&self) -> impl Iterator<Item = ClientPrefix> + '_ {
        self.ends.iter().map(|(_, client)| *client)
    }

    /// The bans that have not ended, by address.
    pub fn listed(&self, cluster: bool, now: Timestamp) -> impl Iterator<Item = ListedBan> + '_ {
        self.bans.iter().filter(move |(_, ban)| ban.until > now).map(move |(client, ban)| {
            let left = ban.until.since(now);
            let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
            let seconds = (ban.until != Ban::FOR_EVER).then_some(seconds);
            ListedBan { client: *client, seconds, node: ban.node.to_string(), cluster }
        })
    }

    /// The changes that give these clients their present state in another list.
    pub fn changes(&self, clients: impl IntoIterator<Item = ClientPrefix>) -> Vec<BanChange> {
        let mut changes: Vec<BanChange> = Vec::new();
        for client in clients {
            let ban = self.bans.get(&client);
            match changes.last_mut() {
                Some(last) if last.ban.as_ref() == ban && last.clients.len() < MAX_GROUP => {
                    last.clients.push(client);
                }
                _ => changes.push(BanChange { clients: vec![client], ban: ban.cloned() }),
            }
        }
        changes
    }

    /// Decides what the request of a node changes.
    ///
    /// # Errors
    /// At a bound, and if a worker would ban a wide prefix or lift the ban of another node.
    pub fn decide(
        &self,
        request: &BanRequest,
        (node, is_worker): (&str, bool),
        now: Timestamp,
    ) -> Result<(BanChange, BanOutcome), ControlError> {
        if request.clients.len() > MAX_BANS_AT_ONCE {
            let text = format!("a request has at most {MAX_BANS_AT_ONCE} clients: send several");
            return Err(ControlError::new(ErrorKind::InvalidArgument, text));
        }
        let mut clients = request.clients.clone();
        clients.sort_unstable();
        clients.dedup();
        let present = |client: &ClientPrefix| self.get(client, now);
        let mut warnings = Vec::new();
        let mut shortened_to = None;
        let ban = match request.action {
            BanAction::Ban { seconds } => {
                if is_worker {
                    check_narrow(&clients)?;
                    // A refusal would leave the client of a jail with a long time unbanned.
                    if seconds.is_none_or(|seconds| seconds > MAX_WORKER_SECONDS) {
                        shortened_to = Some(MAX_WORKER_SECONDS);
                        let text = "a worker bans for a week at most; ban on a manager for longer";
                        warnings.push(text.to_owned());
                    }
                }
                let seconds = shortened_to.or(seconds);
                let until = seconds.map_or(Ban::FOR_EVER, |s| now.after(Duration::from_secs(s)));
                self.check_room(clients.iter().filter(|c| present(c).is_none()).count(), now)?;
                let is_longer = |c: &ClientPrefix| present(c).is_some_and(|ban| ban.until > until);
                if let Some(longer) = some_of(clients.iter().filter(|c| is_longer(c))) {
                    warnings.push(format!(
                        "the longer ban of {longer} stays; unban first to shorten it"
                    ));
                }
                clients.retain(|client| present(client).is_none_or(|ban| ban.until < until));
                Some(Ban { until, node: node.into() })
            }
            BanAction::Lift { own } => {
                let is_foreign = |c: &ClientPrefix| present(c).is_some_and(|b| *b.node != *node);
                let foreign = some_of(clients.iter().filter(|c| is_foreign(c)));
                if let Some(foreign) = foreign.filter(|_| is_worker && !own) {
                    let text = format!(
                        "another node has banned {foreign}, and a worker lifts only its own bans: \
                         run this command on a manager"
                    );
                    return Err(ControlError::new(ErrorKind::PermissionDenied, text));
                }
                clients.retain(|client| present(client).is_some() && !(own && is_foreign(client)));
                None
            }
        };
        let outcome = BanOutcome { changed: clients.len(), cluster: false, warnings, shortened_to };
        Ok((BanChange { clients, ban }, outcome))
    }

    fn check_room(&self, new: usize, now: Timestamp) -> Result<(), ControlError> {
        let present = self.len() - self.ends.iter().take_while(|(end, _)| *end <= now).count();
        if new > 0 && present + new > MAX_BANS {
            let text = format!(
                "there are {present} bans, and {new} more would exceed the limit of {MAX_BANS}: \
                 remove some, or ban prefixes instead of their addresses"
            );
            return Err(ControlError::new(ErrorKind::FailedPrecondition, text));
        }
        Ok(())
    }

    /// Makes a change.
    pub fn apply(&mut self, change: &BanChange) {
        for client in &change.clients {
            let before = match &change.ban {
                Some(ban) => self.bans.insert(*client, ban.clone()),
                None => self.bans.remove(client),
            };
            if let Some(before) = before {
                self.ends.remove(&(before.until, *client));
            }
            self.ends.extend(change.ban.as_ref().map(|ban| (ban.until, *client)));
        }
    }

    /// Removes a ban that has ended, if there is one, and returns its client.
    pub fn pop_ended(&mut self, now: Timestamp) -> Option<ClientPrefix> {
        self.ends.first().filter(|(until, _)| *until <= now)?;
        let (_, client) = self.ends.pop_first()?;
        self.bans.remove(&client);
        Some(client)
    }
}

/// Keeps a worker that an attacker controls from closing the cluster to all clients.
fn check_narrow(clients: &[ClientPrefix]) -> Result<(), ControlError> {
    let is_wide = |client: &&ClientPrefix| match client.parts() {
        (IpAddr::V4(_), length) => length < WORKER_PREFIX_V4,
        // A prefix in ::/64 may contain ::ffff:0:0/96, which stands for all of IPv4.
        (IpAddr::V6(v6), length) => {
            length < WORKER_PREFIX_V6 || v6.to_bits() >> 64 == 0 && length <= 96
        }
    };
    let Some(wide) = some_of(clients.iter().filter(is_wide)) else { return Ok(()) };
    let text = format!(
        "a worker bans no more than a /{WORKER_PREFIX_V4} of IPv4 or a /{WORKER_PREFIX_V6} of IPv6: \
         ban {wide} on a manager"
    );
    Err(ControlError::new(ErrorKind::PermissionDenied, text))
}

/// The first of some things and the number of the others, for a message.
pub fn some_of<T: std::fmt::Display>(mut all: impl Iterator<Item = T>) -> Option<String> {
    let first = all.next()?;
    Some(match all.count() {
        0 => first.to_string(),
        others => format!("{first} and {others} more"),
    })
}

#[cfg(test)]
mod tests;
