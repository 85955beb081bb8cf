//! No mount gets empty or outdated storage while its data is elsewhere.
use super::{
    Guard, Use, anonymous::Owners, lineage::Lineage, open_volumes, relatives::Relatives,
    unnamed_uses,
};
use crate::{
    PastMount, Remedy, Replicas, Rule, Service, Weight,
    content::Content,
    groups::{bound_directory, is_disposable, local_volume},
    objection::quoted,
    past::{Former, software},
    stack::joined,
};
use shoal_common::clean_path;
use shoal_files::{PathKind, PathReport};
use shoal_labels::{BACKUP, BACKUP_EXCLUDE, BACKUP_KEEP};
use shoal_model::{binds::is_within, data::DataId, stacks::MountRecord};

const MOUNT_AGAIN: &str = "To keep using that data, edit the file";

impl Guard<'_> {
    /// Returns the mounts that continue no earlier one.
    pub(super) fn check_left_data<'u>(
        &mut self,
        uses: &'u [Use<'u>],
        owners: &Owners<'_>,
    ) -> Vec<&'u Use<'u>> {
        let facts = self.facts;
        let unnamed = unnamed_uses(facts, self.plan);
        let mut lineage = Lineage::of(facts, uses);
        let mut relatives = Relatives::of(facts, uses.iter().chain(&unnamed));
        let mut first = Vec::new();
        for used in uses {
            let former = lineage.predecessor(used);
            let anonymous = self.anonymous_predecessor(used, owners, former);
            let own = anonymous.as_ref().or(former);
            let relative = relatives.counterpart(used);
            let relative = relative.filter(|relative| self.is_newer(relative, own));
            if let Some(relative) = relative {
                self.compare_with_relative(used, relative);
            }
            match own {
                Some(own) if relative.is_none_or(|relative| relative.is_running) => {
                    self.compare(used, own)
                }
                None if relative.is_none() => {
                    self.mention_namesake(used);
                    self.check_hidden(used);
                    first.push(used);
                }
                _ => {}
            }
        }
        for used in &unnamed {
            let former = lineage.named_predecessor(used);
            let anonymous = self.anonymous_predecessor(used, owners, former);
            let own = anonymous.as_ref().or(former);
            let relative = relatives.counterpart(used);
            if let Some(relative) = relative
                && !relative.is_running
                && self.is_newer(relative, own)
            {
                let former = facts.past.today(&facts.stack.name, relative);
                self.check_unnamed(used.service, &used.record.target, &former);
            } else if let Some(former) = former
                && anonymous.is_none()
            {
                self.check_unnamed(used.service, &used.record.target, former);
            }
        }
        for Former { record, .. } in lineage.ended() {
            let place = facts.place_of(record);
            let text = format!(
                "{}: the file no longer mounts {place}; its data stays there",
                record.service
            );
            self.note(Weight::Warning, text);
        }
        first
    }

    /// A stack that returns to a former name continues its last name's data, and not its own.
    fn is_newer(&self, relative: &PastMount, own: Option<&Former<'_>>) -> bool {
        own.is_none_or(|own| self.facts.past.is_superseded(own, relative))
    }

    fn compare(&mut self, used: &Use<'_>, former: &Former<'_>) {
        let facts = self.facts;
        let old = &former.record;
        let new = &used.record;
        // A fresh checkout may have taken the place of a removed stack's directory.
        let is_returning = former.age > 0 && old.is_writable && used.is_of_project();
        if (facts.stack.is_rollback || is_returning) && old.data == new.data && facts.is_gone(old) {
            return self.check_vanished(used, former, &PathReport::default());
        }
        let is_only_read = !old.is_writable && old.data.host_path().is_some();
        if self.is_same_storage(used, former)
            || is_only_read
            || former.mount.is_some_and(is_disposable)
        {
            return;
        }
        let had = facts.content_of(old);
        let found = self.report_of(used);
        let subject = format!("{} at {}", new.service, new.target);
        let place = facts.place_of(old);
        if !had.may_exist() {
            return self.check_vanished(used, former, &found);
        }
        if self.may_leave(old) {
            return self
                .note(Weight::Warning, format!("{subject}: its former data stays in {place}"));
        }
        let is_stale = found.kind.has_content()
            && !had.is_configuration()
            && old.data != new.data
            && facts.past.is_stale(&new.data)
            && !self.is_new(new);
        // Using a conversion's source again ends its record, so nothing would mark the copy as old.
        let undoes_conversion = is_stale && facts.past.was_converted(&new.data);
        let is_equal = !undoes_conversion
            && matches!(had, Content::Files(report) if report.is_same_as(&found));
        // What the service has written there is in no volume that was mounted beside it.
        let hides_writes = matches!(old.data, DataId::Anonymous(_))
            && facts.claims.all.has(&old.data)
            && facts.past.in_use.contains(new.data.as_str());
        let is_filled = match found.kind {
            _ if hides_writes => false,
            // Any checkout may have tracked files, or its owner's test data.
            PathKind::Directory | PathKind::Binary if self.is_sent_first(used) => false,
            PathKind::Directory if used.is_of_project() && new.data.host_path().is_some() => {
                had.may_be_copied_to(&found)
            }
            kind => kind.has_content(),
        };
        // No node can look into a volume on a file server or of a plugin.
        let is_opaque = new.data.host_path().is_none()
            && local_volume(&used.mount).is_none()
            && !is_template(used);
        if is_equal && new.is_writable && used.service.replicas == Replicas::Single {
            self.pass_backups(used.service, old);
        }
        if is_equal || is_opaque || facts.is_adopted(&new.data) || is_filled && !is_stale {
            let text =
                format!("{subject}: {} replaces {place}, whose data is not copied", new.data);
            return self.note(Weight::Warning, text);
        }
        let storage = match found.kind {
            _ if is_stale => "an outdated copy",
            _ if hides_writes => "other storage",
            PathKind::Directory | PathKind::Binary => "only this checkout's files",
            _ => "empty storage",
        };
        let owner = if old.service == new.service {
            "its data".to_owned()
        } else {
            format!("the data of {}", old.service)
        };
        let verb = if matches!(had, Content::Unknown) { "may be" } else { "is" };
        let danger = format!(
            "{subject} would get {storage} ({}), while {owner} {verb} in {place}",
            new.data
        );
        let mut remedies = Vec::from_iter(self.copy_remedy(used, former, is_stale));
        if hides_writes {
            let step = format!(
                "# in {}, mount a volume with a new name at {}, and deploy again",
                new.service, new.target
            );
            remedies.push(Remedy::step("To take the data along, first edit the file", step));
        } else if !matches!(old.data, DataId::Anonymous(_)) {
            let position = if is_stale { 0 } else { remedies.len() };
            remedies.insert(position, self.mount_again(used.service, &new.target, old));
        }
        remedies.push(Remedy::leave(&old.data));
        self.object(Rule::LeftData, danger, remedies);
    }

    fn is_same_storage(&self, used: &Use<'_>, former: &Former<'_>) -> bool {
        let old = &former.record;
        let new = &used.record;
        let old_path = former.mount.and_then(bound_directory).or(old.data.host_path());
        match &new.data {
            data if *data != old.data => {
                old_path.is_some() && old_path == bound_directory(&used.mount).or(data.host_path())
            }
            DataId::ProjectFiles(_) => old.source == new.source || !old.source.starts_with('.'),
            DataId::HostPath(_) => {
                new.nodes.is_empty() || !new.nodes.is_disjoint(&self.facts.nodes_of(old))
            }
            DataId::Volume(_) | DataId::Anonymous(_) => true,
        }
    }

    pub(super) fn may_leave(&self, old: &MountRecord) -> bool {
        self.is_named(&self.facts.allowed.leave, old)
    }

    /// Whether the mount starts with the files that this checkout sends.
    fn is_sent_first(&self, used: &Use<'_>) -> bool {
        let local = joined(&self.facts.stack.directory, &used.record.source);
        matches!(used.record.data, DataId::ProjectFiles(_)) && !self.facts.volume_roots.has(&local)
    }

    /// What the mount is going to show. Content that no node has described does not count.
    pub(super) fn report_of(&self, used: &Use<'_>) -> PathReport {
        let facts = self.facts;
        let record = &used.record;
        if facts.is_adopted(&record.data) {
            return PathReport { kind: PathKind::Directory, ..PathReport::default() };
        }
        if self.is_sent_first(used) {
            return self.project.report(&joined(&facts.stack.directory, &record.source));
        }
        let data = bound_directory(&used.mount).map_or(record.data.clone(), DataId::parse);
        let nodes = if record.nodes.is_empty() {
            facts.survey.holders(&data)
        } else {
            record.nodes.clone()
        };
        match facts.content(&data, &nodes) {
            Content::Files(report) => report.clone(),
            Content::Nothing if !self.is_new(record) => {
                PathReport { kind: PathKind::Empty, ..PathReport::default() }
            }
            Content::Nothing | Content::Unknown => PathReport::default(),
        }
    }

    fn copy_remedy(&self, used: &Use<'_>, former: &Former<'_>, is_stale: bool) -> Option<Remedy> {
        const INTENTION: &str = "To take the data along";
        let facts = self.facts;
        let old = &former.record;
        let new = &used.record;
        if old.data.overlaps(&new.data)
            || is_template(used)
            || facts.past.in_use.contains(new.data.as_str())
        {
            return None;
        }
        let Some(path) = new.data.host_path() else {
            return Some(Remedy::step(INTENTION, old.data.convert_command(&new.data)));
        };
        if used.is_of_project() && !is_stale {
            let volume = facts.volume_name(&joined(&facts.stack.directory, &new.source));
            let intention = "To take the data along, in a volume that then stands for the new path";
            return Some(Remedy::step(intention, old.data.convert_command(&volume)));
        }
        if is_stale {
            return None;
        }
        let path = quoted(path);
        let copy = match old.data.host_path() {
            Some(source) => format!("cp -aT {} {path}", quoted(source)),
            None if matches!(old.data, DataId::ProjectFiles(_)) => return None,
            None => format!("shoal volume backup {} | tar -x --numeric-owner -C {path}", old.data),
        };
        let stop = (former.age == 0).then(|| format!("shoal service scale {}=0", old.service));
        let nodes =
            if old.data.host_path().is_some() { facts.nodes_of(old) } else { new.nodes.clone() };
        let copy =
            format!("mkdir -p {path} && {copy}  # as root on {}", facts.survey.hostnames(&nodes));
        Some(Remedy {
            intention: INTENTION,
            steps: stop.into_iter().chain([copy]).collect(),
            flag: None,
        })
    }

    fn mount_again(&self, service: &Service, target: &str, old: &MountRecord) -> Remedy {
        let prefix = format!("{}_", self.facts.stack.name);
        let source = match &old.data {
            DataId::HostPath(_) => self.facts.place_of(old),
            DataId::ProjectFiles(name) if name.starts_with(&prefix) => old.source.clone(),
            // Mounted by its name, such a volume would show the data in a subdirectory.
            DataId::ProjectFiles(_) => {
                let step = format!("# deploy under the stack name of {}", old.service);
                return Remedy::step("To keep using that data", step);
            }
            volume => match volume.strip_prefix(&prefix) {
                Some(key) => format!("the volume {key}"),
                None => format!("a volume with `name: {volume}`"),
            },
        };
        let step = format!("# in {}, mount {source} at {target}", service.name);
        // The rule about a second stack cannot tell a new name from a staging copy.
        let is_foreign = matches!(old.data, DataId::Volume(_)) && !old.service.starts_with(&prefix);
        let flag = is_foreign.then(|| format!("--share-data {}", old.data.quoted()));
        Remedy { flag, ..Remedy::step(MOUNT_AGAIN, step) }
    }

    /// The directory of a service was moved, but not to where this checkout expects it.
    fn check_vanished(&mut self, used: &Use<'_>, former: &Former<'_>, found: &PathReport) {
        let old = &former.record;
        let new = &used.record;
        let is_elsewhere = new.source != old.source && self.facts.past.has_had(&new.source);
        let has_arrived = found.kind != PathKind::Missing
            && found.files != Some(0)
            && !is_elsewhere
            && !self.is_sent_first(used);
        if !self.facts.claims.all.has(&old.data) || !self.facts.is_gone(old) {
            return;
        }
        let MountRecord { service, target, data, .. } = &used.record;
        let place = self.facts.place_of(old);
        if has_arrived || self.may_leave(old) {
            if !has_arrived || found.kind == PathKind::Empty {
                self.note(
                    Weight::Warning,
                    format!("{service}: {place} is gone, and {data} is empty"),
                );
            }
            return self.pass_backups(used.service, old);
        }
        let danger = format!(
            "{service} at {target} would get empty storage ({data}), and {place} has been moved or deleted"
        );
        let step = format!("# move it back to {place}, or deploy from the directory that has it");
        self.object(
            Rule::LeftData,
            danger,
            vec![Remedy::step("To keep using that data", step), Remedy::leave(&old.data)],
        );
    }

    /// Managers pass backups on by the data's name or within one service, and neither applies here.
    fn pass_backups(&mut self, service: &Service, old: &MountRecord) {
        let facts = self.facts;
        if service.labels.contains_key(BACKUP) || service.deployed_label(BACKUP).is_some() {
            return;
        }
        let of_orphan = facts.orphans.get(&*old.service).map(|orphan| &orphan.deployed.labels);
        let records = facts.survey.protections.iter();
        let left =
            records.filter(|record| record.volume == old.data && record.service == old.service);
        let Some(labels) = of_orphan.into_iter().chain(left.map(|record| &record.labels)).next()
        else {
            return;
        };
        let change = self.plan.services.entry(service.name.clone()).or_default();
        for name in [BACKUP, BACKUP_KEEP, BACKUP_EXCLUDE] {
            change.labels.extend(labels.get(name).map(|value| (name, value.clone())));
        }
    }

    /// Another stack of the same project is this one's former name, or else runs beside it.
    fn compare_with_relative(&mut self, used: &Use<'_>, relative: &PastMount) {
        let facts = self.facts;
        let former = facts.past.today(&facts.stack.name, relative);
        let old = &former.record;
        if !relative.is_running {
            self.compare(used, &former);
        } else if old.data != used.record.data
            && (self.is_new(&used.record) || facts.past.is_stale(&used.record.data))
        {
            let text = format!(
                "{} starts without the data of {} in {}, although both stacks come from the project {}",
                used.record.service, old.service, old.data, facts.stack.project
            );
            self.note(Weight::Warning, text);
        }
    }

    /// Nothing shows that the other stack is this project, so its data is never offered.
    fn mention_namesake(&mut self, used: &Use<'_>) {
        let facts = self.facts;
        let Use { service, record, .. } = used;
        let own = software(&facts.stack.name, &service.image);
        let namesake = facts.survey.namesakes.iter().find(|past| {
            past.record.is_writable
                && past.record.target == record.target
                && past.record.source == record.source
                && past.record.data != record.data
                && past.software() == own
        });
        if let Some(past) = namesake.filter(|_| service.deployed.is_none() && self.is_new(record)) {
            let text = format!(
                "{} starts with empty storage at {}. The removed stack {} was deployed from another \
                 directory, so its data is not used",
                record.service, record.target, past.stack
            );
            self.note(Weight::Warning, text);
        }
    }

    /// A renamed service may mount its data above the former path, where its image then puts a volume.
    fn check_hidden(&mut self, used: &Use<'_>) {
        let facts = self.facts;
        let open = open_volumes(facts, used.service).into_iter().flatten();
        for target in open.filter(|target| is_within(target, &used.record.target)) {
            let was_there = |former: &&Former<'_>| {
                let old = &former.record;
                former.age <= 1
                    && old.data == used.record.data
                    && old.is_writable
                    && clean_path(&old.target) == target
                    && !former.is_inactive
                    && !facts.services.contains_key(&*old.service)
            };
            if let Some(former) = facts.past.mounts.iter().find(was_there) {
                self.check_unnamed(used.service, &target, former);
            }
        }
    }

    /// An anonymous volume or a tmpfs takes the place of named data.
    fn check_unnamed(&mut self, service: &Service, target: &str, former: &Former<'_>) {
        let old = &former.record;
        if self.may_leave(old) || former.mount.is_some_and(is_disposable) {
            return;
        }
        if self.facts.content_of(old).may_exist() || self.facts.is_gone(old) {
            let place = self.facts.place_of(old);
            let danger = format!(
                "{} at {target} would get empty storage, while its data is in {place}",
                service.name
            );
            let remedies = vec![self.mount_again(service, target, old), Remedy::leave(&old.data)];
            self.object(Rule::LeftData, danger, remedies);
        }
    }
}

pub(super) fn is_template(used: &Use<'_>) -> bool {
    DataId::of_mount(&used.mount).is_some_and(|written| written.is_template())
}
