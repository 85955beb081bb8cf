//! A second stack must not start the same program on a stack's data, unless that is asked for.
use super::{
    Constraints,
    programs::Program,
    templates,
    usage::{self, StackMount, StackUse, Usage},
};
use crate::diagnosis::finding;
use shoal_model::{
    Fault, Finding, RecordError, Service, Severity, State, TaskState,
    binds::is_system_path,
    data::{Danger, DangerKind, DataId, StorageKind},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ptr,
};

/// Who uses each piece of data, or has used it.
pub(super) struct OtherStacks<'a> {
    state: &'a State,
    mounts: BTreeMap<DataId, Vec<StackMount<'a>>>,
    usages: BTreeMap<DataId, Usage>,
}

impl<'a> OtherStacks<'a> {
    pub(super) fn of(state: &'a State) -> Result<OtherStacks<'a>, RecordError> {
        Ok(OtherStacks { state, mounts: usage::mounts_by_data(state), usages: usage::all(state)? })
    }

    /// At most one for each of the service's mounts. A service without replicas counts too, because
    /// nothing stops it from starting later.
    pub(super) fn dangers(&self, wanted: &Service) -> Vec<Danger> {
        let mut mounts = StackMount::all(self.state, wanted);
        mounts.retain(|mount| is_guarded(mount) && mount.mount.read_only != Some(true));
        let mut dangers = Vec::new();
        for slots in mounts.chunk_by(|one, next| ptr::eq(one.mount, next.mount)) {
            if slots[0].has_consent(self.state) {
                continue;
            }
            let program = Program::of(&wanted.spec, slots[0].mount);
            let found = slots.iter().filter_map(|mount| self.danger(mount, &program));
            if let Some(danger) =
                found.min_by_key(|danger| !usage::exists(self.state, &danger.data))
            {
                tracing::debug!(?danger, "another stack uses a service's data");
                dangers.push(danger);
            }
        }
        dangers
    }

    fn danger(&self, wanted: &StackMount<'_>, program: &Program) -> Option<Danger> {
        let data = &wanted.data;
        let live = self.mounts.get(data).map_or(&[][..], Vec::as_slice);
        // A job of `compose run` has its own command, such as a migration, but its service's data.
        let is_run = wanted.service.run_of().is_some();
        let is_same = |other: &Program, stack: &str| {
            let stacks = [wanted.stack, stack];
            other.is_same(program, stacks) || is_run && other.has_image_of(program, stacks)
        };
        let runs_it = |mount: &StackMount<'_>| {
            mount.writer().is_some_and(|other| is_same(&other, mount.stack))
        };
        let ran_it =
            |stack: &str, used: &StackUse| used.programs.iter().any(|other| is_same(other, stack));
        // Sharing that exists continues, also through a change of the image.
        let exists = live.iter().any(|mount| {
            mount.stack == wanted.stack
                && (runs_it(mount)
                    || mount.service.id == wanted.service.id && mount.writer().is_some())
        });
        if exists {
            return None;
        }
        let recorded = self.usages.get(data).map(|usage| &usage.stacks);
        let own = recorded.and_then(|stacks| stacks.get(wanted.stack));
        let has_run_it = own.is_some_and(|own| ran_it(wanted.stack, own));
        let is_known = |stack: &str| {
            let theirs = recorded.and_then(|stacks| stacks.get(stack));
            has_run_it
                && (own.is_some_and(|own| own.beside.contains(stack))
                    || theirs.is_some_and(|theirs| theirs.beside.contains(wanted.stack)))
        };
        let twin = live.iter().find(|other| {
            other.stack != wanted.stack
                && runs_it(other)
                && !is_known(other.stack)
                && self.can_meet(wanted, other.service)
        });
        let name = wanted.service.name();
        let found = |kind, what| Danger {
            service: name.to_owned(),
            data: data.clone(),
            nodes: BTreeSet::new(),
            kind,
            what,
            remedy: remedy(data),
        };
        if let Some(other) = twin {
            let what = format!(
                "{name} would be a second writer of {data}, on which {} runs the same program",
                other.service.name()
            );
            let stack = other.stack.to_owned();
            return Some(found(DangerKind::SameProgram { stack, is_removed: false }, what));
        }
        if has_run_it || !self.can_reach(wanted) {
            return None;
        }
        let mut stacks = recorded.into_iter().flatten();
        let (stack, _) =
            stacks.find(|(stack, used)| *stack != wanted.stack && ran_it(stack, used))?;
        let what = format!(
            "{name} would write {data}, which has the data of the stack {stack} for the same program"
        );
        Some(found(DangerKind::SameProgram { stack: stack.clone(), is_removed: true }, what))
    }

    /// Services that are pinned to different nodes each have their own copy of a local volume.
    fn can_meet(&self, wanted: &StackMount<'_>, other: &Service) -> bool {
        let both = [wanted.service, other].map(Constraints::of);
        StorageKind::of(wanted.mount).is_shared()
            || self.state.nodes.values().any(|node| both.iter().all(|one| one.admit(node)))
    }

    fn can_reach(&self, wanted: &StackMount<'_>) -> bool {
        let constraints = Constraints::of(wanted.service);
        self.state
            .nodes
            .values()
            .any(|node| node.has_volume(&wanted.data) && constraints.admit(node))
    }
}

fn remedy(volume: &DataId) -> String {
    format!(
        "give each stack's volume its own name in the file; if both may write it, deploy with \
         Shoal's client and `--share-data {}`",
        volume.quoted()
    )
}

fn is_guarded(mount: &StackMount<'_>) -> bool {
    StorageKind::of(mount.mount).holds_data() && !mount.data.host_path().is_some_and(is_system_path)
}

/// Reports each service that runs the same program on a volume as an older service of another stack.
pub(crate) fn findings(state: &State) -> Vec<Finding> {
    // By the service and its mount, so that the slots of a template get one finding.
    let mut findings = BTreeMap::new();
    for (volume, mut mounts) in usage::mounts_by_data(state) {
        let has_several_stacks = mounts.iter().any(|mount| mount.stack != mounts[0].stack);
        if volume.host_path().is_some() || !has_several_stacks {
            continue;
        }
        mounts.retain(|mount| is_guarded(mount) && !mount.has_consent(state));
        mounts.sort_by_key(|mount| mount.service.meta.created);
        let mut earlier: Vec<(&StackMount<'_>, Program)> = Vec::new();
        for mount in &mounts {
            let Some(program) = mount.writer() else { continue };
            let first = earlier.iter().find(|(other, theirs)| {
                other.stack != mount.stack
                    && program.is_same(theirs, [mount.stack, other.stack])
                    && meet(state, mount, other)
            });
            if let Some((first, _)) = first {
                let key = (mount.first.clone(), mount.service.meta.created, &mount.service.id);
                findings.entry(key).or_insert_with(|| second_writer(mount, first));
            }
            earlier.push((mount, program));
        }
    }
    findings.into_values().collect()
}

/// Whether running tasks of both write the same files.
fn meet(state: &State, one: &StackMount<'_>, other: &StackMount<'_>) -> bool {
    let [ours, theirs] = [one, other].map(|mount| {
        let tasks = state.tasks_of_service(&mount.service.id);
        let running = tasks.filter(|task| task.status.state == TaskState::Running);
        BTreeSet::from_iter(running.filter_map(|task| {
            let node = state.nodes.get(task.node_id.as_deref()?)?;
            let written = DataId::of_mount(mount.mount)?;
            let data = templates::of_task(mount.service, &written, task.slot, Some(node))?;
            (data == mount.data).then_some(&node.id)
        }))
    });
    let both_run = !ours.is_empty() && !theirs.is_empty();
    both_run && (StorageKind::of(one.mount).is_shared() || !ours.is_disjoint(&theirs))
}

fn second_writer(second: &StackMount<'_>, first: &StackMount<'_>) -> Finding {
    let what = format!(
        "it runs the same program on volume {} as {}, which belongs to the stack {}",
        second.data,
        first.service.name(),
        first.stack
    );
    let object = format!("service {}", second.service.name());
    let found =
        finding(Severity::Warning, Fault::SecondWriter, &object, what, remedy(&second.data));
    Finding { since: Some(second.service.meta.created), ..found }
}
