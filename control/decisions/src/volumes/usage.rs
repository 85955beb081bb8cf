//! Which stacks use a volume, or have used it.
//!
//! A service's specification says so while the service mounts the volume. Afterwards a record does,
//! until the stack gives the volume up with `down -v`, or no copy is left.
use super::{mounts, programs::Program, templates};
use serde::{Deserialize, Serialize};
use shoal_labels::VolumeCopies;
use shoal_model::{
    Change, RecordError, RecordKind, Service, State,
    binds::mounts_of,
    data::DataId,
    docker::Mount,
    stack_in,
    stacks::{HISTORIES, running_stacks, uses},
};
use std::collections::{BTreeMap, BTreeSet};

/// By the volume's name.
const USAGES: RecordKind<Usage> = RecordKind::new("stack-volumes");
/// The programs and the services that a record keeps for one stack. Later ones are left out.
const MAX_REMEMBERED: usize = 32;

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Usage {
    /// By the stack's name.
    pub(super) stacks: BTreeMap<String, StackUse>,
    /// The stacks that have given the volume up, although their revisions mount it. One that had it as
    /// an external volume also stays among `stacks`.
    pub(super) released: BTreeSet<String>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StackUse {
    /// Whether its last file declared the volume as external.
    pub(super) is_external: bool,
    /// The name in its last file, if that has a template.
    pub(super) template: Option<String>,
    /// Whether all its tasks shared one copy.
    pub(super) has_one_copy: bool,
    /// Whether the operator has allowed it to share the volume.
    pub(super) has_consent: bool,
    /// The full names of its services that mounted the volume.
    pub(super) services: BTreeSet<String>,
    /// Its programs that wrote the volume.
    pub(super) programs: BTreeSet<Program>,
    /// The stacks that mounted the volume at the same time.
    pub(super) beside: BTreeSet<String>,
}

/// One mount of a stack's service, once for each piece of data that its template stands for.
pub(super) struct StackMount<'a> {
    pub(super) stack: &'a str,
    pub(super) service: &'a Service,
    pub(super) mount: &'a Mount,
    pub(super) data: DataId,
    /// The mount's first data, which stands for all in a deployment's plan and in its consent.
    pub(super) first: DataId,
}

impl<'a> StackMount<'a> {
    pub(super) fn all(state: &State, service: &'a Service) -> Vec<StackMount<'a>> {
        let Some(stack) = stack_in(service.spec.labels.as_ref()) else { return Vec::new() };
        let mut all = Vec::new();
        for mount in service.spec.task_template.iter().flat_map(mounts_of) {
            let names = templates::of_service(state, service, mount);
            for data in &names {
                let first = names[0].clone();
                all.push(StackMount { stack, service, mount, data: data.clone(), first });
            }
        }
        all
    }

    /// Whether the operator has allowed the stack to share this mount's data.
    pub(super) fn has_consent(&self, state: &State) -> bool {
        of_stack(state, &self.first, self.stack).is_some_and(|used| used.has_consent)
    }

    /// Both clients put the stack's label on a volume unless the file declares it as external.
    pub(super) fn is_external(&self) -> bool {
        let options = self.mount.volume_options.as_ref();
        let owner = stack_in(options.and_then(|options| options.labels.as_ref()));
        self.data.host_path().is_none() && owner.is_none()
    }

    /// `None` if the service cannot change the data. A job of `compose run` only visits it.
    pub(super) fn writer(&self) -> Option<Program> {
        let writes = self.mount.read_only != Some(true) && self.service.run_of().is_none();
        writes.then(|| Program::of(&self.service.spec, self.mount))
    }
}

/// The mounts of all stacks' services, by their data.
pub(super) fn mounts_by_data(state: &State) -> BTreeMap<DataId, Vec<StackMount<'_>>> {
    let mut by_data: BTreeMap<DataId, Vec<StackMount<'_>>> = BTreeMap::new();
    for mount in state.services.values().flat_map(|service| StackMount::all(state, service)) {
        by_data.entry(mount.data.clone()).or_default().push(mount);
    }
    by_data
}

/// What the record says about one stack.
pub(super) fn of_stack(state: &State, volume: &str, stack: &str) -> Option<StackUse> {
    match USAGES.get(state, volume) {
        Ok(usage) => usage?.stacks.remove(stack),
        Err(error) => {
            tracing::warn!(volume, %error, "cannot tell which stacks have used a volume");
            None
        }
    }
}

/// The records of all volumes. Up to 0.6.0 there were none, so the last revision speaks for a stack
/// that such a version has deployed and removed.
pub(super) fn all(state: &State) -> Result<BTreeMap<DataId, Usage>, RecordError> {
    let mut usages: BTreeMap<DataId, Usage> = BTreeMap::new();
    for (volume, _) in USAGES.all(state) {
        usages.extend(USAGES.get(state, volume)?.map(|usage| (DataId::parse(volume), usage)));
    }
    let running = running_stacks(state);
    for (stack, history) in HISTORIES.entries(state) {
        let last = history.revisions.last().filter(|last| last.origin.marks.is_none());
        let Some(last) = last.filter(|_| !running.contains(stack)) else { continue };
        let used = uses(state, stack, last.number)?;
        for mount in used.mounts.iter().filter(|mount| matches!(mount.data, DataId::Volume(_))) {
            let usage = usages.entry(mount.data.clone()).or_default();
            if usage.released.contains(stack) || usage.stacks.contains_key(stack) {
                continue;
            }
            let image = used.programs.get(&mount.service).filter(|_| mount.is_writable);
            let program = image.map(|image| Program::of_image(image, &mount.target));
            let former = StackUse {
                services: [mount.service.clone()].into(),
                programs: program.into_iter().collect(),
                ..StackUse::default()
            };
            usage.stacks.insert(stack.to_owned(), former);
        }
    }
    Ok(usages)
}

/// The changes that edit one record.
pub(super) fn edit(
    state: &State,
    volume: &str,
    change: impl FnOnce(&mut Usage),
) -> Result<Vec<Change>, RecordError> {
    let mut usage = USAGES.get(state, volume)?.unwrap_or_else(Usage::default);
    change(&mut usage);
    USAGES.put(state, volume, &usage)
}

/// Records the volumes that the service stops mounting: by an update, or all if it is removed.
pub(crate) fn record(state: &State, service: &Service, updated: Option<&Service>) -> Vec<Change> {
    let kept = updated.into_iter().flat_map(|updated| StackMount::all(state, updated));
    let kept = BTreeSet::from_iter(kept.map(|mount| mount.data));
    let mut ended: BTreeMap<DataId, StackMount<'_>> = BTreeMap::new();
    for mount in StackMount::all(state, service) {
        // Most of the names that a template allows may never have been used.
        if mount.data != mount.first && !exists(state, &mount.data) {
            continue;
        }
        let stays = kept.contains(&mount.data);
        let is_new = ended.get(&mount.data).is_none_or(|other| other.writer().is_none());
        if matches!(mount.data, DataId::Volume(_)) && !stays && is_new {
            ended.insert(mount.data.clone(), mount);
        }
    }
    if ended.is_empty() {
        return Vec::new();
    }
    let users = mounts_by_data(state);
    let mut changes = Vec::new();
    for (volume, mount) in ended {
        let others = users.get(&volume).into_iter().flatten().map(|other| other.stack);
        match edit(state, &volume, |usage| usage.add(&mount, others)) {
            Ok(edits) => changes.extend(edits),
            // As in data format 6. No stack's command deletes the volume then.
            Err(error) => tracing::debug!(%volume, %error, "cannot record who has used a volume"),
        }
    }
    changes
}

impl Usage {
    /// The stacks that have not given the volume up.
    pub(super) fn users(&self) -> impl Iterator<Item = &String> {
        self.stacks.keys().filter(|stack| !self.released.contains(*stack))
    }

    fn add<'a>(&mut self, mount: &StackMount<'_>, others: impl Iterator<Item = &'a str>) {
        self.released.remove(mount.stack);
        let used = self.stacks.entry(mount.stack.to_owned()).or_default();
        used.is_external = mount.is_external();
        used.template = DataId::of_mount(mount.mount).filter(DataId::is_template).map(String::from);
        used.beside.extend(others.filter(|other| *other != mount.stack).map(str::to_owned));
        if mount.service.run_of().is_some() {
            return;
        }
        used.has_one_copy = VolumeCopies::One.is_in(&mount.service.spec.labels);
        if used.services.len() < MAX_REMEMBERED {
            used.services.insert(mount.service.name().to_owned());
        }
        if used.programs.len() < MAX_REMEMBERED {
            used.programs.extend(mount.writer());
        }
    }
}

/// Records that the operator lets a stack share these volumes with other stacks.
///
/// # Errors
/// If a record cannot be read or written.
pub fn allow_sharing(
    state: &State,
    stack: &str,
    volumes: &BTreeSet<DataId>,
) -> Result<Vec<Change>, RecordError> {
    let mut changes = Vec::new();
    // Only its own services make a stack the user of a volume, so this names no service.
    let consent = |usage: &mut Usage| {
        let borrower = StackUse { is_external: true, ..StackUse::default() };
        usage.stacks.entry(stack.to_owned()).or_insert(borrower).has_consent = true;
    };
    for volume in volumes.iter().filter(|it| exists(state, it) || is_mounted(state, it)) {
        tracing::debug!(stack, %volume, "the operator lets a stack share a volume");
        changes.extend(edit(state, volume, consent)?);
    }
    Ok(changes)
}

/// The volumes that other stacks than this one use or have used, with these stacks' names.
///
/// # Errors
/// If a record cannot be read.
pub fn of_other_stacks(
    state: &State,
    stack: &str,
) -> Result<BTreeMap<DataId, BTreeSet<String>>, RecordError> {
    let mut users: BTreeMap<DataId, BTreeSet<String>> = BTreeMap::new();
    for (volume, usage) in all(state)? {
        users.entry(volume).or_default().extend(usage.users().cloned());
    }
    for (data, mounts) in mounts_by_data(state) {
        users.entry(data).or_default().extend(mounts.iter().map(|mount| mount.stack.to_owned()));
    }
    users.retain(|data, stacks| {
        stacks.remove(stack);
        data.host_path().is_none() && !stacks.is_empty()
    });
    Ok(users)
}

/// Whether a node has the volume, or a removed node had it.
pub(super) fn exists(state: &State, volume: &str) -> bool {
    let descriptions = state.nodes.values().flat_map(|node| &node.description);
    let mut lists = descriptions.map(|description| &description.volumes);
    lists.any(|names| names.binary_search_by(|name| name.as_str().cmp(volume)).is_ok())
        || state.volume_claims(volume).iter().any(|(_, node)| node.is_none())
}

/// Nodes do not report a volume of a file server or a plugin, so only the services show that it exists.
fn is_mounted(state: &State, volume: &str) -> bool {
    let templates = state.services.values().flat_map(|service| &service.spec.task_template);
    let mut mounts = templates.flat_map(mounts_of).filter_map(DataId::of_mount);
    mounts.any(|data| data.host_path().is_none() && data.as_str() == volume)
}

/// Removes the records of volumes that are gone.
pub(crate) fn forget_gone(state: &State) -> Vec<Change> {
    let volumes = USAGES.all(state).into_iter().map(|(volume, _)| volume);
    let mut gone = BTreeSet::from_iter(volumes.filter(|volume| !exists(state, volume)));
    let has_consent = |usage: Usage| usage.stacks.values().any(|used| used.has_consent);
    gone.retain(|volume| {
        let is_shared = USAGES.get(state, volume).is_ok_and(|usage| usage.is_some_and(has_consent));
        !(is_shared && is_mounted(state, volume))
    });
    if !gone.is_empty() {
        // The node of a task that is stopping may have yet to report the volume.
        for task in state.tasks.values().filter(|task| !task.status.state.is_terminal()) {
            let is_stopping = !task.is_wanted() && mounts::mounts_volumes(&task.spec);
            for mount in mounts_of(&task.spec).iter().filter(|_| is_stopping) {
                gone.retain(|volume| mount.source.as_deref() != Some(volume));
            }
        }
    }
    gone.into_iter().flat_map(|volume| USAGES.remove(state, volume)).collect()
}
