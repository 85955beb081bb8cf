//! A stack's command deletes only data that this stack has used, and that no other stack uses.
use super::{
    templates,
    usage::{self, StackMount, Usage},
    volume_copies,
};
use shoal_common::kept_volumes::KeptName;
use shoal_model::{
    Change, NodeState, RecordError, Service, State, VolumeCopy,
    binds::mounts_of,
    data::{
        AnonymousOwner, CopyPlace, DataId, Deletion, DeletionRequest, FORMER_OWNERS, Kept, NodeId,
    },
    stack_in,
};
use std::collections::BTreeMap;

/// The leader's response to a request.
#[derive(Default, Debug)]
pub struct Verdict {
    /// One for each requested volume that exists.
    pub deletions: Vec<Deletion>,
    /// These end the stack's use of the volumes that stay for other stacks.
    pub changes: Vec<Change>,
}

struct Judge<'a> {
    state: &'a State,
    request: &'a DeletionRequest,
    usages: BTreeMap<DataId, Usage>,
}

/// Decides which of the requested volumes may be deleted. The stack's services are already removed.
///
/// # Errors
/// If a record cannot be read. Nothing may be deleted then.
pub fn decide(state: &State, request: &DeletionRequest) -> Result<Verdict, RecordError> {
    let judge = Judge { state, request, usages: usage::all(state)? };
    let mut by_volume: BTreeMap<DataId, Vec<VolumeCopy>> = BTreeMap::new();
    for copy in volume_copies(state) {
        by_volume.entry(DataId::parse(&copy.name)).or_default().push(copy);
    }
    let mut verdict = Verdict::default();
    for (volume, mut copies) in by_volume {
        let original = KeptName::parse(&volume).map(|kept| DataId::parse(kept.volume));
        let is_borrowed = judge.is_borrowed(&volume);
        let kept = if judge.is_requested(&volume) {
            judge.obstacle(&volume, &copies)?
        } else if original.is_some_and(|original| judge.is_requested(&original)) {
            Some(Kept::SetAside)
        } else {
            if is_borrowed {
                verdict.changes.extend(judge.release(&volume)?);
            }
            continue;
        };
        tracing::debug!(stack = request.stack, %volume, ?kept, "decided on a volume's deletion");
        if is_borrowed || matches!(kept, Some(Kept::LeftTo(_))) {
            verdict.changes.extend(judge.release(&volume)?);
        }
        // After an interruption, no old copy may be left to pass for the current one.
        copies.sort_by_key(|copy| copy.state == "current");
        let places = copies.into_iter();
        let places =
            places.map(|copy| CopyPlace { node: NodeId(copy.node_id), hostname: copy.node });
        verdict.deletions.push(Deletion { volume, copies: places.collect(), kept });
    }
    Ok(verdict)
}

impl Judge<'_> {
    fn own_use(&self, volume: &DataId) -> Option<&usage::StackUse> {
        self.usages.get(volume)?.stacks.get(&self.request.stack)
    }

    fn is_borrowed(&self, volume: &DataId) -> bool {
        self.own_use(volume).is_some_and(|used| used.is_external)
    }

    fn is_requested(&self, volume: &DataId) -> bool {
        if let Some(owner) = AnonymousOwner::of_data(volume) {
            return self.request.owners.contains(owner.as_str());
        }
        match &self.request.volumes {
            Some(names) => {
                let template = self.own_use(volume).and_then(|used| used.template.as_deref());
                names.contains(volume.as_str()) || template.is_some_and(|name| names.contains(name))
            }
            None => self.own_use(volume).is_some_and(|used| !used.is_external),
        }
    }

    fn has_used(&self, volume: &DataId) -> Result<bool, RecordError> {
        let Some(owner) = AnonymousOwner::of_data(volume) else {
            return Ok(self.own_use(volume).is_some_and(|used| !used.is_external));
        };
        let former = FORMER_OWNERS.get(self.state, owner.as_str())?;
        Ok(former.is_some_and(|former| former.stack.as_ref() == Some(&self.request.stack)))
    }

    fn obstacle(
        &self,
        volume: &DataId,
        copies: &[VolumeCopy],
    ) -> Result<Option<Kept>, RecordError> {
        let stack = self.request.stack.as_str();
        let services = self.state.services.values();
        let users = Vec::from_iter(services.filter(|user| mounts(self.state, user, volume)));
        let own = users.iter().find(|user| stack_in(user.spec.labels.as_ref()) == Some(stack));
        let mut stacks = self.usages.get(volume).into_iter().flat_map(Usage::users);
        let is_down = |copy: &&VolumeCopy| {
            let node = self.state.nodes.get(&*copy.node_id);
            node.is_none_or(|node| node.status.state != NodeState::Ready)
        };
        Ok(if let Some(own) = own {
            Some(Kept::StaysMounted(own.name().to_owned()))
        } else if !self.has_used(volume)? {
            Some(Kept::Foreign)
        } else if let Some(owner) = self.other_owner(volume, &users) {
            // This comes before protection, because the advice to end that is not for this stack.
            Some(Kept::LeftTo(owner))
        } else if copies.iter().any(|copy| copy.protected) {
            Some(Kept::Protected)
        } else if let Some(user) = users.first() {
            Some(Kept::Mounted(user.name().to_owned()))
        } else if let Some(other) = stacks.find(|other| *other != stack) {
            Some(Kept::UsedBy(other.clone()))
        } else if copies.iter().any(|copy| copy.moving_to.is_some()) {
            Some(Kept::Moving)
        } else {
            copies.iter().find(is_down).map(|copy| Kept::NodeDown(copy.node.clone()))
        })
    }

    /// Another stack whose own volume it is too. The last of them to give it up deletes it.
    fn other_owner(&self, volume: &DataId, users: &[&Service]) -> Option<String> {
        let mounts = users.iter().flat_map(|user| StackMount::all(self.state, user));
        let live = mounts.filter(|mount| mount.data == *volume && !mount.is_external());
        let recorded = self.usages.get(volume).into_iter().flat_map(|usage| &usage.stacks);
        let recorded =
            recorded.filter(|(_, used)| !used.is_external).map(|(stack, _)| stack.as_str());
        let mut owners = live.map(|mount| mount.stack).chain(recorded);
        owners.find(|owner| *owner != self.request.stack).map(str::to_owned)
    }

    fn release(&self, volume: &DataId) -> Result<Vec<Change>, RecordError> {
        let stack = &self.request.stack;
        usage::edit(self.state, volume, |usage| {
            usage.released.insert(stack.clone());
            // An external volume is meant to outlast `down -v`, so it still has this stack's data.
            if usage.stacks.get(stack).is_some_and(|used| used.is_external) {
                return;
            }
            usage.stacks.remove(stack);
            for other in usage.stacks.values_mut() {
                other.beside.remove(stack);
            }
        })
    }
}

pub(super) fn mounts(state: &State, service: &Service, volume: &DataId) -> bool {
    let mut mounts = service.spec.task_template.iter().flat_map(mounts_of);
    let owner = AnonymousOwner::of_data(volume);
    mounts.any(|mount| templates::of_service(state, service, mount).contains(volume))
        || owner.is_some() && AnonymousOwner::kept_by(service) == owner
}
