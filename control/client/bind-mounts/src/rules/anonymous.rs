//! Hands kept anonymous volumes to the service that replaces their owner.
//!
//! An image's `VOLUME` appears in no specification, so a rename is recognised by the image alone.
use super::{Guard, Use, open_volumes};
use crate::{
    Fate, Orphan, Owner, PlannedMount, Remedy, Rule, Service, Weight,
    past::{Former, software},
    stack::target_of,
};
use shoal_common::clean_path;
use shoal_labels::{ANONYMOUS, ANONYMOUS_OF, Anonymous};
use shoal_model::{
    data::{DataId, anonymous_name},
    docker::{self, MountType},
    stacks::MountRecord,
};
use std::{
    collections::{HashMap, HashSet},
    path::Path,
};

/// The anonymous volumes of each service in the files.
pub(super) type Owners<'a> = HashMap<&'a str, &'a Owner>;

/// What a new service can have in common with the one that it replaces.
#[derive(PartialEq, Eq, Hash)]
enum Likeness<'a> {
    /// An orphan has this software, and a volume whose target has this digest.
    Target(Option<&'a str>, String),
    /// An orphan has this software, and only its image declares volumes.
    Software(Option<&'a str>),
    /// A removed service had a volume whose target has this digest.
    RemovedTarget(String),
    /// A removed service of another stack had this name within its stack.
    RemovedName(Option<&'a str>),
    /// A service with this software was removed after its stack's last deployment.
    RemovedSoftware(Option<&'a str>),
}

impl<'a> Guard<'a> {
    pub(super) fn pass_anonymous_volumes(&mut self) -> Owners<'a> {
        let facts = self.facts;
        let stack = facts.stack;
        let orphans = &facts.orphans;
        let named: HashMap<&str, &str> = (stack.services.iter())
            .filter_map(|service| Some((self.given_owner(service)?, &*service.name)))
            .collect();
        let mut owners = Owners::new();
        let mut spare: HashMap<Likeness<'_>, Vec<&Owner>> = HashMap::new();
        let mut seen = HashSet::new();
        for owner in &facts.survey.owners {
            let is_newest = seen.insert(&owner.service);
            let is_wanted =
                is_newest && !facts.allowed.leave.covers(&owner.id.all()) && self.has_data(owner);
            if let Some(service) = named.get(owner.id.as_str()) {
                owners.insert(*service, owner);
            } else if let Some(service) = facts.services.get(&*owner.service) {
                // The owners come newest first, so `spare` has the ones that may have replaced this one.
                let is_recreated = is_wanted
                    && !sought(&stack.name, service)
                        .iter()
                        .any(|likeness| spare.contains_key(likeness))
                    && service.deployed.is_none()
                    && self.keeps(service);
                if self.given_owner(service).is_none() && (is_recreated || !owner.is_removed) {
                    owners.insert(&service.name, owner);
                }
            } else if is_wanted {
                for likeness in
                    likenesses(&stack.name, owner, orphans.get(&*owner.service).copied())
                {
                    spare.entry(likeness).or_default().push(owner);
                }
            }
        }
        let mut taken = HashSet::new();
        for service in &stack.services {
            let is_open = service.deployed.is_none()
                && self.given_owner(service).is_none()
                && !owners.contains_key(&*service.name);
            if is_open && self.keeps(service) {
                let found =
                    sought(&stack.name, service).iter().find_map(|likeness| spare.get(likeness));
                match found.map(Vec::as_slice) {
                    Some([owner]) if !owner.is_removed && taken.insert(&owner.service) => {
                        owners.insert(&service.name, *owner);
                    }
                    Some([owner, ..]) => self.ask_for_heir(owner),
                    _ => {}
                }
            }
            if let Some(owner) = owners.get(&*service.name) {
                self.hand_over(service, owner, orphans.get(&*owner.service).copied());
                self.check_new_image(service, owner);
            } else if service.deployed.is_none() {
                let targets = anonymous_targets(service.mounts()).map(str::to_owned);
                self.plan.new_anonymous.insert(service.name.clone(), targets.collect());
            }
        }
        owners
    }

    /// A revision's label is ignored, because a rollback keeps today's data.
    fn given_owner(&self, service: &'a Service) -> Option<&'a str> {
        if self.facts.stack.is_rollback {
            return None;
        }
        service.labels.get(ANONYMOUS_OF).map(String::as_str)
    }

    fn keeps(&self, service: &Service) -> bool {
        let planned =
            self.plan.services.get(&service.name).and_then(|change| change.labels.get(ANONYMOUS));
        let value = planned.or(service.labels.get(ANONYMOUS));
        value.is_some_and(|value| Anonymous::parse(value) == Ok(Anonymous::Keep))
    }

    fn has_data(&self, owner: &Owner) -> bool {
        let facts = self.facts;
        let mut current = owner.volumes.iter().filter(|volume| !facts.past.was_converted(volume));
        current.any(|volume| facts.content(volume, &facts.volume_nodes(volume)).may_exist())
    }

    fn ask_for_heir(&mut self, owner: &Owner) {
        let Owner { service, id, .. } = owner;
        let danger = format!(
            "a new service would start with empty anonymous volumes, while the data of {service} is in {}",
            id.all()
        );
        let step = format!(
            "# in the service that replaces {service}, add {ANONYMOUS_OF}={id} to deploy.labels"
        );
        let keep = Remedy::step("To pass the volumes on, edit the file", step);
        self.object(Rule::LeftData, danger, vec![keep, Remedy::leave(&id.all())]);
    }

    fn hand_over(&mut self, service: &Service, owner: &Owner, orphan: Option<&Orphan>) {
        let name = &service.name;
        let all = owner.id.all();
        if service.deployed.is_none() {
            let change = self.plan.services.entry(name.clone()).or_default();
            change.labels.insert(ANONYMOUS_OF, owner.id.to_string());
            let text = format!(
                "{name}: gets the anonymous volumes of the former {} (--leave-data {all} starts empty)",
                owner.service
            );
            self.note(Weight::Action, text);
        }
        match orphan {
            Some(orphan) if orphan.fate == Fate::Pruned => {
                self.plan.stop_first.insert(orphan.name.clone());
            }
            Some(orphan) if service.deployed.is_none() => {
                let danger = format!(
                    "{name} would write the anonymous volumes of {}, which is no longer in the file",
                    orphan.name
                );
                self.object(Rule::SecondWriter, danger, vec![Remedy::prune(), Remedy::leave(&all)]);
            }
            _ => {}
        }
        for target in anonymous_targets(service.mounts()) {
            // A rollback keeps the named data that has replaced the volume.
            if self.plan.services.get(name).is_some_and(|change| change.mounts.contains_key(target))
            {
                continue;
            }
            let record = self.anonymous_record(name, owner, target);
            let is_new = !owner.volumes.contains(&record.data);
            self.plan.mounts.push(PlannedMount { record, is_new });
        }
    }

    /// A new image may drop or move a `VOLUME` that has been written.
    fn check_new_image(&mut self, service: &Service, owner: &Owner) {
        let facts = self.facts;
        let before = facts.survey.image_volumes(owner.image.as_slice());
        let Some((before, after)) = before.zip(open_volumes(facts, service)) else { return };
        for target in before.difference(&after) {
            let old = self.anonymous_record(&owner.service, owner, target);
            let is_mounted = service.mounts().iter().any(|it| clean_path(target_of(it)) == *target);
            if is_mounted
                || !facts.claims.all.has(&old.data)
                || facts.past.was_converted(&old.data)
                || self.may_leave(&old)
            {
                continue;
            }
            let name = &service.name;
            let danger = format!(
                "the new image of {name} has no volume at {target}, while its data is in {}",
                facts.place_of(&old)
            );
            let step = format!("# in {name}, add {target} to `volumes`");
            let keep = Remedy::step("To keep using that data, edit the file", step);
            self.object(Rule::LeftData, danger, vec![keep, Remedy::leave(&old.data)]);
        }
    }

    fn anonymous_record(&self, service: &str, owner: &Owner, target: &str) -> MountRecord {
        let data = owner.id.volume(owner.slot, target);
        MountRecord {
            service: service.to_owned(),
            target: target.to_owned(),
            source: String::new(),
            nodes: self.facts.volume_nodes(&data),
            data,
            is_writable: true,
        }
    }

    /// The anonymous volume that a named mount hides, unless it was hidden already.
    pub(super) fn anonymous_predecessor(
        &self,
        used: &Use<'_>,
        owners: &Owners<'_>,
        named: Option<&Former<'_>>,
    ) -> Option<Former<'static>> {
        let owner = owners.get(&*used.service.name)?;
        let age = u32::from(owner.is_removed);
        let record = self.anonymous_record(&owner.service, owner, &used.record.target);
        let was_hidden = named.is_some_and(|named| {
            named.age < age
                || named.age == age
                    && named.record.service == owner.service
                    && clean_path(&named.record.target) == clean_path(&record.target)
                    && !matches!(named.record.data, DataId::Anonymous(_))
        });
        if was_hidden
            || !owner.volumes.contains(&record.data)
            || self.facts.past.was_converted(&record.data)
        {
            return None;
        }
        Some(Former { record, age, mount: None, software: None, is_inactive: false })
    }
}

fn likenesses<'a>(
    stack: &str,
    owner: &'a Owner,
    orphan: Option<&'a Orphan>,
) -> HashSet<Likeness<'a>> {
    let digests =
        owner.volumes.iter().filter_map(|volume| volume.rsplit('.').next()).map(str::to_owned);
    match orphan {
        Some(orphan) if orphan.fate != Fate::Inactive && !owner.is_removed => {
            let software = software(stack, &orphan.deployed.image);
            let is_from_image = anonymous_targets(&orphan.deployed.mounts).next().is_none();
            let by_target = digests.map(|digest| Likeness::Target(software, digest));
            by_target.chain(is_from_image.then_some(Likeness::Software(software))).collect()
        }
        None if owner.is_removed => {
            let mut all: HashSet<_> = digests.map(Likeness::RemovedTarget).collect();
            if owner.stack != stack {
                all.insert(Likeness::RemovedName(owner.service.strip_prefix(&owner.stack)));
            }
            if let Some(image) = &owner.image {
                all.insert(Likeness::RemovedSoftware(software(&owner.stack, image)));
            }
            all
        }
        _ => HashSet::new(),
    }
}

/// The closest likeness first.
fn sought<'a>(stack: &str, service: &'a Service) -> Vec<Likeness<'a>> {
    let software = software(stack, &service.image);
    let digest = |target: &str| anonymous_name("", Path::new(target));
    let targets = service.mounts().iter().map(target_of);
    let mut all = Vec::from_iter(targets.map(|target| Likeness::Target(software, digest(target))));
    all.push(Likeness::Software(software));
    all.extend(anonymous_targets(service.mounts()).map(digest).map(Likeness::RemovedTarget));
    all.push(Likeness::RemovedName(service.name.strip_prefix(stack)));
    all.push(Likeness::RemovedSoftware(software));
    all
}

fn anonymous_targets(mounts: &[docker::Mount]) -> impl Iterator<Item = &str> {
    let volumes = mounts.iter().filter(|mount| mount.typ == Some(MountType::VOLUME));
    volumes.filter(|mount| DataId::of_mount(mount).is_none()).map(target_of)
}
