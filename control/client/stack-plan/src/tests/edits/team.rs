//! People who run two stacks with both clients, and then look at every disk.
//!
//! What is harmless and what is lost follows from the files and the disks alone, not from the
//! cluster's records.
use super::{
    checkout::{Checkout, Machine},
    site::{Constraint, FIXED, Site, Volume},
    user::Harm,
    world::{NODES, Place, World},
};
use crate::{Request, Resolve, plan};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use shoal_decisions::{HealthReports, cluster_status};
use shoal_model::{Fault, data::DeletionRequest, docker::ServiceSpec};
use std::collections::BTreeSet;

const ROUNDS: usize = 14;
/// Each has to happen in some sequences, or the test shows nothing about it.
pub(super) const EVENTS: [&str; 9] = [
    "deployed",
    "refused",
    "--share-data",
    "down -v",
    "deleted",
    "prunes",
    "service scale",
    "service update",
    "docker stack deploy",
];

/// A stack, and what its people expect of it.
struct Member {
    /// The file, and the changes by `service` commands since its deployment.
    site: Site,
    /// What it has written since its last `down -v`.
    rows: BTreeSet<String>,
    /// Whether it has had a service since its last `down -v`.
    has_used_volume: bool,
    /// Whether it has borrowed the volume, and left its rows there with `down -v`.
    has_left_rows: bool,
    /// Whether Shoal's client has deployed it without spreading, since its last removal.
    has_one_copy: bool,
}

pub(super) struct Team {
    pub(super) diary: Vec<String>,
    random: SmallRng,
    world: World,
    members: Vec<Member>,
    /// The volumes that have had backups. Nobody ends them.
    protected: BTreeSet<String>,
    /// Whether somebody has used `--share-data`, after which the status need not warn.
    has_consented: bool,
}

impl Team {
    pub(super) fn new(seed: u64) -> Team {
        let mut random = SmallRng::seed_from_u64(seed);
        let members = Site::all(&mut random).into_iter().map(|site| Member {
            site,
            rows: BTreeSet::new(),
            has_used_volume: false,
            has_left_rows: false,
            has_one_copy: false,
        });
        Team {
            diary: Vec::new(),
            members: members.collect(),
            random,
            world: World::new(),
            protected: BTreeSet::new(),
            has_consented: false,
        }
    }

    pub(super) fn work(&mut self) -> Result<(), Harm> {
        if self.members[0].site.volume == Volume::External {
            self.diary.push("volume create".into());
            self.world.create(&Place::new(NODES[1], FIXED), None);
        }
        self.up(0)?;
        // The leader takes a node's own copy for that node's data, and cannot see that it is empty.
        if self.members[0].site.is_spread {
            self.read_and_write(0)?;
        }
        for _ in 0..ROUNDS {
            let index = usize::from(self.random.random_bool(0.4));
            match self.random.random_range(0..20) {
                0..9 => self.up(index)?,
                9..11 => self.down(index),
                11..14 => self.down_with_volumes(index)?,
                14 => self.prune()?,
                15..19 => self.change_service(index),
                _ => self.deploy_with_docker(index)?,
            }
            (0..self.members.len()).try_for_each(|index| self.read_and_write(index))?;
        }
        Ok(())
    }

    fn up(&mut self, index: usize) -> Result<(), Harm> {
        let mut site = self.members[index].site.clone();
        let has_constraints = site.is_for_swarm && self.is_alone_on_volume(index);
        site.edit(&mut self.random, has_constraints);
        self.diary.push(format!("up {site:?}"));
        let mut request = Request {
            stack: site.convert(),
            directory: site.directory.into(),
            resolve: Resolve::Never,
            ..Request::default()
        };
        let is_intruder = self.is_intruder(index);
        let has_separate_copies = self.copies(&site.volume_name()).len() > 1;
        let is_harmless = !self.has_twin(index) && !self.endangers_own_data(index, &site);
        if is_intruder && self.random.random_bool(0.3) {
            self.diary.push("--share-data".into());
            self.has_consented = true;
            request.consents.share_data.push(site.volume_name());
        }
        if let Err(refusal) = self.deploy(&request) {
            self.diary.push(format!("refused: {refusal}"));
            let names_data = refusal.contains("data") || refusal.contains(&site.volume_name());
            return if is_harmless || !names_data { Err(Harm::NeedlessRefusal) } else { Ok(()) };
        }
        self.diary.push("deployed".into());
        if is_intruder && request.consents.share_data.is_empty() {
            return Err(Harm::SecondWriter);
        }
        let places = &self.world.running[&site.service()];
        if is_harmless && places.len() != usize::from(site.replicas) {
            self.diary.extend(self.world.waits(&site.service()));
            return Err(Harm::NeedlessRefusal);
        }
        self.members[index].has_one_copy |= !site.is_spread && !has_separate_copies;
        self.note_deployment(index, site);
        Ok(())
    }

    fn deploy(&mut self, request: &Request) -> Result<(), String> {
        let cluster = self.world.cluster(request);
        let checkout = &mut Checkout { world: &mut self.world, machine: Machine::Fresh };
        let plan = plan(request, &cluster, checkout).map_err(|error| error.to_string())?;
        self.world.execute(request, &plan)
    }

    fn note_deployment(&mut self, index: usize, site: Site) {
        self.protected.extend(site.has_saver.then(|| site.volume_name()));
        self.members[index].site = site;
        self.members[index].has_used_volume = true;
    }

    /// Docker's client is never refused because of another stack, but the status names the writer.
    fn deploy_with_docker(&mut self, index: usize) -> Result<(), Harm> {
        let site = self.members[index].site.clone();
        self.diary.push(format!("docker stack deploy {}", site.stack));
        let is_intruder = self.is_intruder(index);
        for service in site.convert().services.into_values() {
            if let Err(refusal) = self.world.put(service.spec) {
                self.diary.push(format!("refused: {refusal}"));
                let is_harmless = !self.endangers_own_data(index, &site);
                return if is_harmless { Err(Harm::NeedlessRefusal) } else { Ok(()) };
            }
        }
        self.world.settle();
        self.note_deployment(index, site);
        let status = cluster_status(&self.world.state, &HealthReports::new(), self.world.now());
        let is_named = status.findings.iter().any(|finding| finding.fault == Fault::SecondWriter);
        let meet = !self.places(0).is_disjoint(&self.places(1));
        if is_intruder && meet && !is_named && !self.has_consented {
            Err(Harm::SecondWriter)
        } else {
            Ok(())
        }
    }

    fn change_service(&mut self, index: usize) {
        let mut site = self.members[index].site.clone();
        let Some(service) = self.world.state.service_named(&site.service()) else { return };
        let mut spec = service.spec.clone();
        if site.is_for_swarm && self.is_alone_on_volume(index) && self.random.random() {
            site.constraint = Constraint::any(&mut self.random);
            self.diary.push(format!("service update {} {:?}", site.service(), site.constraint));
            set_constraint(&mut spec, site.constraint);
        } else {
            site.replicas = self.random.random_range(1..4);
            self.diary.push(format!("service scale {}={}", site.service(), site.replicas));
            let replicated = spec.mode.get_or_insert_default().replicated.get_or_insert_default();
            replicated.replicas = Some(site.replicas.into());
        }
        match self.world.put(spec) {
            Ok(()) => self.members[index].site = site,
            Err(refusal) => self.diary.push(format!("refused: {refusal}")),
        }
        self.world.settle();
    }

    fn down(&mut self, index: usize) {
        let member = &mut self.members[index];
        self.diary.push(format!("down {}", member.site.stack));
        member.has_one_copy = false;
        self.world.remove_stack(member.site.stack);
    }

    fn down_with_volumes(&mut self, index: usize) -> Result<(), Harm> {
        self.down(index);
        let site = self.members[index].site.clone();
        let volume = site.volume_name();
        let reads_file: bool = self.random.random();
        self.diary.push(format!("down -v {}, file: {reads_file}", site.stack));
        let declared =
            BTreeSet::from_iter((site.volume != Volume::External).then(|| volume.clone()));
        let before = self.copies(&volume);
        self.world.delete_volumes(&DeletionRequest {
            stack: site.stack.into(),
            volumes: reads_file.then_some(declared),
            owners: BTreeSet::new(),
        });
        let is_kept = self.copies(&volume) == before;
        let is_own = self.members[index].has_used_volume && site.volume != Volume::External;
        let other = &self.members[1 - index];
        let is_foreign = !is_own || other.has_used_volume && other.site.volume_name() == volume;
        if self.protected.contains(&volume) {
            return if is_kept { Ok(()) } else { Err(Harm::DeletedProtectedData) };
        }
        if is_foreign && !is_kept {
            return Err(Harm::DeletedForeignData);
        }
        if !is_foreign && !self.copies(&volume).is_empty() {
            return Err(Harm::NotDeleted);
        }
        // A stack that only borrows the volume does not become its owner.
        if is_own && is_foreign && other.site.volume == Volume::External {
            return Ok(());
        }
        let member = &mut self.members[index];
        member.has_left_rows |= site.volume == Volume::External && member.has_used_volume;
        member.rows.clear();
        member.has_used_volume = false;
        self.forget_deleted();
        Ok(())
    }

    fn prune(&mut self) -> Result<(), Harm> {
        self.diary.push("prunes".into());
        self.world.prune();
        if self.protected.iter().any(|volume| self.copies(volume).is_empty()) {
            return Err(Harm::DeletedProtectedData);
        }
        self.forget_deleted();
        Ok(())
    }

    /// Only the data of stacks without services may have been deleted.
    fn forget_deleted(&mut self) {
        for index in 0..self.members.len() {
            let volume = self.members[index].site.volume_name();
            if self.is_deployed(index) {
                continue;
            }
            let copies = self.copies(&volume);
            let left = BTreeSet::from_iter(copies.iter().flat_map(|place| self.rows_at(place)));
            let member = &mut self.members[index];
            member.rows.retain(|row| left.contains(row));
            if copies.is_empty() {
                self.diary.push(format!("{volume} is deleted"));
                member.has_used_volume = false;
                member.has_left_rows = false;
            }
        }
    }

    /// Checks what the stack's tasks see. Then each writes a row.
    fn read_and_write(&mut self, index: usize) -> Result<(), Harm> {
        let member = &self.members[index];
        let site = &member.site;
        let places = self.places(index);
        let copies = self.copies(&site.volume_name());
        let all = BTreeSet::from_iter(copies.iter().flat_map(|place| self.rows_at(place)));
        let has_rows = |place: &&Place| !self.rows_at(place).is_disjoint(&member.rows);
        let holders = Vec::from_iter(copies.iter().filter(has_rows));
        let is_left_behind = !holders.is_empty()
            && places.iter().any(|place| !holders.contains(&place))
            && if member.has_one_copy {
                holders.len() == 1
            } else {
                !holders.iter().any(|place| site.admits(&place.node))
            };
        if !member.rows.is_subset(&all) || is_left_behind {
            self.diary.push(format!("{} has {places:?}, with its rows in {holders:?}", site.stack));
            return Err(Harm::LostFiles);
        }
        for place in places {
            let row = format!("content/{index}-{}-{}", self.diary.len(), place.node);
            self.world.create(&place, None).files.insert_file(&row, b"row");
            self.members[index].rows.insert(row);
        }
        Ok(())
    }

    /// Whether the other stack runs the same program, and has data that this one may be confused with.
    fn has_twin(&self, index: usize) -> bool {
        let site = &self.members[index].site;
        let other = &self.members[1 - index];
        let is_same_volume = other.site.volume_name() == site.volume_name();
        let is_same_project =
            other.site.directory == site.directory && other.site.project == site.project;
        other.site.image == site.image
            && !self.is_deployed(index)
            && (is_same_volume && (other.has_used_volume || other.has_left_rows)
                || is_same_project && !self.is_deployed(1 - index))
    }

    /// Whether the stack would newly run its program on the other one's data.
    fn is_intruder(&self, index: usize) -> bool {
        let member = &self.members[index];
        let other = &self.members[1 - index];
        self.has_twin(index)
            && member.site.volume_name() == other.site.volume_name()
            && !member.has_used_volume
            && !member.has_left_rows
            && (self.is_deployed(1 - index) || !other.rows.is_empty() || other.has_left_rows)
    }

    fn endangers_own_data(&self, index: usize, site: &Site) -> bool {
        let copies = self.copies(&site.volume_name());
        let is_left = !copies.is_empty() && !copies.iter().all(|place| site.admits(&place.node));
        let lacks_copy =
            |node: &&str| site.admits(node) && !copies.iter().any(|place| place.node == *node);
        let is_split = site.is_spread
            && site.replicas > 1
            && copies.len() == 1
            && NODES.iter().any(lacks_copy);
        // A single task, of this service or of another one, waits until somebody chooses a copy.
        let has_no_current_copy = copies.len() > 1
            && (!self.is_alone_on_volume(index)
                || self.places(index).is_empty()
                    && (site.replicas == 1 || self.is_deployed(index)));
        let is_missing = site.volume == Volume::External && !site.is_spread && copies.is_empty();
        is_left || is_split || is_missing || has_no_current_copy
    }

    fn is_alone_on_volume(&self, index: usize) -> bool {
        let site = &self.members[index].site;
        !site.has_saver && site.volume_name() != self.members[1 - index].site.volume_name()
    }

    fn is_deployed(&self, index: usize) -> bool {
        self.world.state.service_named(&self.members[index].site.service()).is_some()
    }

    fn places(&self, index: usize) -> BTreeSet<Place> {
        let running = self.world.running.get(&self.members[index].site.service());
        running.into_iter().flatten().cloned().collect()
    }

    fn copies(&self, volume: &str) -> Vec<Place> {
        self.world.disks.keys().filter(|place| place.name == volume).cloned().collect()
    }

    fn rows_at(&self, place: &Place) -> BTreeSet<String> {
        self.world.disks[place].files.filled_files().cloned().collect()
    }
}

fn set_constraint(spec: &mut ServiceSpec, constraint: Option<Constraint>) {
    let placement = spec.task_template.get_or_insert_default().placement.get_or_insert_default();
    placement.constraints = Some(Vec::from_iter(constraint.map(Constraint::text)));
}
