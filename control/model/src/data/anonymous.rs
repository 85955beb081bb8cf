//! Kept anonymous volumes are named after an owner, which can pass from one service to another.
use super::{DataId, NodeId};
use crate::{RecordError, RecordKind, Service, State, TaskState};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use shoal_labels::{ANONYMOUS_OF, Anonymous};
use std::{collections::BTreeMap, fmt, path::Path};

const PREFIX: &str = "anonymous.";
const ALL: &str = "all";
const MAX_OWNER_LENGTH: usize = 64;

/// The last removed service of each owner, by the owner, while a node has one of its volumes.
pub const FORMER_OWNERS: RecordKind<FormerOwner> = RecordKind::new("anonymous-owners");

/// The slots that each owner had when its service was last removed or scaled to zero. An owner has
/// no record if new tasks find its current volumes anyway.
pub const LAST_SLOTS: RecordKind<SlotNodes> = RecordKind::new("anonymous-slots");

/// Slot numbers, each with the node that has its current anonymous volumes.
pub type SlotNodes = BTreeMap<u64, NodeId>;

/// A removed service that has left anonymous volumes behind.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FormerOwner {
    /// Name of the service.
    pub service: String,
    /// Its stack.
    pub stack: Option<String>,
    /// Version of the state when it was removed.
    pub removed: u64,
}

/// The id of the first service that had a set of anonymous volumes. A later service gets them by
/// naming it in the label [`ANONYMOUS_OF`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AnonymousOwner(String);

impl AnonymousOwner {
    /// `None` unless it has up to 64 letters, digits and hyphens.
    pub fn parse(text: &str) -> Option<AnonymousOwner> {
        is_owner(text).then(|| AnonymousOwner(text.to_owned()))
    }

    /// The owner for a service with this id and this value of the label [`ANONYMOUS_OF`].
    pub fn new(service_id: &str, label: Option<&String>) -> AnonymousOwner {
        let given = label.and_then(|value| AnonymousOwner::parse(value));
        given.unwrap_or_else(|| AnonymousOwner(service_id.to_owned()))
    }

    /// The owner of the anonymous volumes that a service keeps, or would keep.
    pub fn of(service: &Service) -> AnonymousOwner {
        let labels = service.spec.labels.as_ref();
        AnonymousOwner::new(&service.id, labels.and_then(|labels| labels.get(ANONYMOUS_OF)))
    }

    /// The same, but `None` if each of the service's tasks starts with new anonymous volumes.
    pub fn kept_by(service: &Service) -> Option<AnonymousOwner> {
        Anonymous::Keep.is_in(&service.spec.labels).then(|| AnonymousOwner::of(service))
    }

    /// `None` for other kinds of data.
    pub fn of_data(data: &DataId) -> Option<AnonymousOwner> {
        owner_in(data.as_str()).map(|owner| AnonymousOwner(owner.to_owned()))
    }

    /// The value for the label.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// All its volumes, including the ones that only the image declares.
    pub fn all(&self) -> DataId {
        DataId::Anonymous(format!("{}{ALL}", self.prefix()))
    }

    /// A slot's volume at this path in the container.
    pub fn volume(&self, slot: u64, target: &str) -> DataId {
        DataId::Anonymous(anonymous_name(&self.slot_prefix(slot), Path::new(target)))
    }

    /// The slot whose volumes a single replica has, or will get. `service` has them now.
    pub fn first_slot(&self, state: &State, service: Option<&Service>) -> Result<u64, RecordError> {
        let tasks = service.into_iter().flat_map(|service| state.tasks_of_service(&service.id));
        let kept = tasks.filter(|task| task.desired != TaskState::Remove);
        if let Some(slot) = kept.map(|task| task.slot).min() {
            return Ok(slot);
        }
        let recorded = LAST_SLOTS.get(state, self.as_str())?;
        Ok(recorded.and_then(|slots| slots.into_keys().next()).unwrap_or(1))
    }

    /// The start of the names of its volumes.
    pub fn prefix(&self) -> String {
        format!("{PREFIX}{self}.")
    }

    /// The start of the names of a slot's volumes.
    pub fn slot_prefix(&self, slot: u64) -> String {
        format!("{PREFIX}{self}.{slot}.")
    }
}

impl fmt::Display for AnonymousOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The name of the volume at `target`, after [`AnonymousOwner::slot_prefix`].
pub fn anonymous_name(slot_prefix: &str, target: &Path) -> String {
    let digest = Sha256::digest(target.as_os_str().as_encoded_bytes());
    format!("{slot_prefix}{}", hex::encode(&digest[..6]))
}

pub(super) fn owner_in(name: &str) -> Option<&str> {
    let (owner, rest) = name.strip_prefix(PREFIX)?.split_once('.')?;
    let has_slot = rest.split_once('.').is_some_and(|(slot, _)| slot.parse::<u64>().is_ok());
    (is_owner(owner) && (has_slot || rest == ALL)).then_some(owner)
}

fn is_owner(text: &str) -> bool {
    (1..=MAX_OWNER_LENGTH).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}
