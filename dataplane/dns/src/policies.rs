//! The name servers' part in what a service may reach outside the cluster. Names that its list lacks are
//! not forwarded. The addresses of the others are opened in the kernel before the container gets them.
//!
//! The maps are the only state that matters. So a process that replaces this one goes on where it was.
mod kept;

use crate::{query::Query, relayed, response::Explanation};
use kept::{Kept, MAX_ENTRIES, kept, resolved_keys};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_lb::{AnswerMaps, LbError, monotonic_now};
use shoal_maps::{Address, AnswerKey, MAX_WATCHED_NAMES, RESOLVED_LIFETIME, Resolved, id};
use shoal_policy::{Policy, Ports};
use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

/// Most addresses of one answer. With more, none is opened.
pub const MAX_ADDRESSES: usize = 128;
/// Refusals that are kept for `shoal flows`, and for how long. The daemon asks every second.
const MAX_REFUSALS: usize = 256;
const REFUSAL_LIFETIME: Duration = Duration::from_secs(3);

/// The policy of a service, and its containers on this node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ServicePolicy {
    /// Hash of the service's id, as the kernel has it.
    pub service: u64,
    /// Its policy.
    pub policy: Arc<Policy>,
    /// Ids of the tasks.
    pub tasks: Vec<String>,
}

/// Why a container is not told the addresses of a name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NameRefusal {
    /// The list of its service lacks the name.
    NotAllowed,
    /// The answer has more than [`MAX_ADDRESSES`].
    TooManyAddresses,
    /// The kernel has no room for them.
    TableFull,
}

impl NameRefusal {
    /// Its name in flows.
    pub fn as_str(self) -> &'static str {
        match self {
            NameRefusal::NotAllowed => "not_allowed",
            NameRefusal::TooManyAddresses => "too_many_addresses",
            NameRefusal::TableFull => "table_full",
        }
    }

    /// 15 is "blocked" (RFC 8914, 4.16).
    pub(crate) fn explanation(self) -> Explanation {
        let text = match self {
            NameRefusal::NotAllowed => concat!("not in ", shoal_labels::name!(ALLOW_TO)),
            NameRefusal::TooManyAddresses => "the name has more addresses than a policy can allow",
            NameRefusal::TableFull => "this node has no room for further allowed addresses",
        };
        Explanation { number: 15, text }
    }
}

/// A query that was refused.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RefusedName {
    /// Counts the refusals of this process.
    pub number: u64,
    /// Monotonic time.
    pub at: Duration,
    /// Id of the task that has asked.
    pub task: String,
    /// The name, with escapes for all that is not printable ASCII.
    pub name: String,
    /// Why.
    pub reason: NameRefusal,
}

/// The policies of all containers of a node.
#[derive(Debug, Default)]
pub(crate) struct Policies(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// `None`: no address can be opened.
    maps: Option<AnswerMaps>,
    services: BTreeMap<u64, Arc<Policy>>,
    tasks: BTreeMap<String, u64>,
    /// Whether the maps have been brought in line with `services`.
    is_in_line: bool,
    /// By service: its entries with addresses in both maps, and those with a name alone.
    entries: BTreeMap<u64, usize>,
    names: BTreeMap<u64, usize>,
    refusals: VecDeque<RefusedName>,
    refused: u64,
}

impl Policies {
    pub(crate) fn set_maps(&self, maps: AnswerMaps) {
        self.0.lock().maps = Some(maps);
    }

    /// Replaces all policies. A name that has left a list takes its addresses along, and one that is new
    /// gets those that the service was told while it was watched.
    pub(crate) fn set(&self, policies: &[ServicePolicy]) -> Result<(), LbError> {
        let mut state = self.0.lock();
        let tasks =
            policies.iter().flat_map(|one| one.tasks.iter().map(|t| (t.clone(), one.service)));
        state.tasks = tasks.collect();
        let services = policies.iter().map(|one| (one.service, Arc::clone(&one.policy))).collect();
        if state.is_in_line && state.services == services {
            return Ok(());
        }
        state.services = services;
        state.bring_in_line()
    }

    /// Whether [`Policies::check`] would let a query pass. Records no refusal.
    pub(crate) fn allows(&self, task: &str, query: &Query) -> bool {
        let state = self.0.lock();
        state.policy_of(task).is_none_or(|(_, policy)| {
            policy.watches || query.text().and_then(|name| policy.allowed.ports_of(name)).is_some()
        })
    }

    /// Checks a query that is to be forwarded, and returns what may be forwarded of it.
    pub(crate) fn check(&self, task: &str, query: Query) -> Result<Query, Box<Query>> {
        let mut state = self.0.lock();
        let Some((_, policy)) = state.policy_of(task).filter(|(_, policy)| !policy.watches) else {
            return Ok(query);
        };
        if query.text().and_then(|name| policy.allowed.ports_of(name)).is_some() {
            return Ok(query.bare());
        }
        state.refuse(task, &query, NameRefusal::NotAllowed);
        Err(Box::new(query))
    }

    /// Opens the addresses in a resolver's response. After an error the container must not get it.
    pub(crate) fn admit(
        &self,
        task: &str,
        query: &Query,
        response: &[u8],
    ) -> Result<(), NameRefusal> {
        let mut state = self.0.lock();
        let Some((service, policy)) = state.policy_of(task) else { return Ok(()) };
        let name = query.text().unwrap_or_default();
        let addresses = relayed::addresses(response, MAX_ADDRESSES + 1);
        // The list may have changed since the query was checked.
        let ports = policy.allowed.ports_of(name);
        if policy.watches {
            if relayed::header(response).is_some_and(|header| header.counts.answers > 0) {
                state.record_name(service, name);
            }
            // Connections to addresses that found no room are recorded by address.
            let some = &addresses[..addresses.len().min(MAX_ADDRESSES)];
            let _ = state.open(service, name, some, &ports.unwrap_or_default());
            return Ok(());
        }
        let ports = ports.ok_or(NameRefusal::NotAllowed);
        let opened = ports.and_then(|ports| state.open(service, name, &addresses, &ports));
        opened.inspect_err(|reason| state.refuse(task, query, *reason))
    }

    /// The refusals of the last seconds.
    pub(crate) fn refusals(&self) -> Vec<RefusedName> {
        let (state, now) = (self.0.lock(), monotonic_now());
        state.refusals.iter().filter(|one| one.at + REFUSAL_LIFETIME > now).cloned().collect()
    }
}

impl State {
    fn policy_of(&self, task: &str) -> Option<(u64, Arc<Policy>)> {
        let service = *self.tasks.get(task)?;
        Some((service, Arc::clone(self.services.get(&service)?)))
    }

    fn refuse(&mut self, task: &str, query: &Query, reason: NameRefusal) {
        if self.refusals.len() == MAX_REFUSALS {
            self.refusals.pop_front();
        }
        self.refused += 1;
        let name = query.name().to_ascii().to_ascii_lowercase();
        self.refusals.push_back(RefusedName {
            number: self.refused,
            at: monotonic_now(),
            task: task.to_owned(),
            name: name.strip_suffix('.').unwrap_or(&name).to_owned(),
            reason,
        });
    }

    fn record_name(&mut self, service: u64, name: &str) {
        let Some(maps) = &mut self.maps else { return };
        let key = AnswerKey { service, address: Address::NONE, name: id(name) };
        let count = self.names.entry(service).or_default();
        if *count < MAX_WATCHED_NAMES || maps.answer(&key).is_some() {
            *count += usize::from(maps.remember(key, name, now()).unwrap_or(false));
        }
    }

    /// Opens all addresses or none.
    fn open(
        &mut self,
        service: u64,
        name: &str,
        addresses: &[IpAddr],
        ports: &Ports,
    ) -> Result<(), NameRefusal> {
        if addresses.is_empty() {
            return Ok(());
        }
        // Wildcards that overlap can give a name many ports.
        let needed = addresses.len() * kept::entries(ports);
        if addresses.len() > MAX_ADDRESSES || needed > MAX_ENTRIES - kept::ENTRIES_LEFT {
            return Err(NameRefusal::TooManyAddresses);
        }
        if self.entries.get(&service).is_some_and(|used| used + needed > MAX_ENTRIES) {
            self.bring_in_line().map_err(|_| NameRefusal::TableFull)?;
        }
        let maps = self.maps.as_mut().ok_or(NameRefusal::TableFull)?;
        let (mut answers, mut resolved, at) = (Vec::new(), Vec::new(), now());
        let value = Resolved { until: at + RESOLVED_LIFETIME, name: id(name) };
        let written = addresses.iter().try_for_each(|address| {
            let key = AnswerKey { service, address: (*address).into(), name: value.name };
            // The answer comes first: during a handover the other process removes what has none.
            answers.extend(maps.remember(key, name, at)?.then_some(key));
            for key in resolved_keys(&key, ports) {
                resolved.extend(maps.resolve(key, value)?.then_some(key));
            }
            Ok::<(), LbError>(())
        });
        if let Err(error) = written {
            tracing::debug!(%error, name, "cannot open the addresses of a name");
            // What stays after a further error belongs to a listed name.
            let _ = maps.remove(&resolved, &answers);
            return Err(NameRefusal::TableFull);
        }
        *self.entries.entry(service).or_default() += answers.len() * kept::entries(ports);
        Ok(())
    }

    /// Makes the maps follow the policies, and makes room.
    fn bring_in_line(&mut self) -> Result<(), LbError> {
        self.is_in_line = false;
        let Some(maps) = &mut self.maps else { return Ok(()) };
        // In this order, every entry that another process adds meanwhile is read with its answer.
        let (present, answers) = (maps.resolved()?, maps.answers()?);
        let Kept { resolved, forgotten, entries, names } =
            kept(&self.services, &answers, &present, now());
        let closed = present.keys().filter(|key| !resolved.contains_key(key));
        maps.remove(&Vec::from_iter(closed.copied()), &forgotten)?;
        (self.entries, self.names, self.is_in_line) = (entries, names, true);
        for (key, value) in resolved.into_iter().filter(|(key, _)| !present.contains_key(key)) {
            // In a full map the address stays closed until its name is answered again.
            let _ = maps.resolve(key, value);
        }
        Ok(())
    }
}

/// Monotonic time, ns.
fn now() -> u64 {
    u64::try_from(monotonic_now().as_nanos()).unwrap_or(u64::MAX)
}
