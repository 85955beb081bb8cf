//! Somebody who edits and deploys, pastes the printed commands, and then looks at the data.
use super::{
    checkout::{Checkout, Machine},
    project::{CERTS, ComposeFile, EXTERNAL},
    world::{World, identity},
};
use crate::{Plan, PlanError, Request, Resolve, Spec as _, plan};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng, seq::IndexedRandom as _};
use shoal_bind_mounts::{Objections, PlanError::Stopped, Rule};
use shoal_decisions::conversion::ConvertError;
use shoal_labels::BACKUP;
use shoal_model::binds::FilesImage;
use std::collections::{BTreeMap, BTreeSet};

const ROUNDS: usize = 9;
/// One remedy may uncover the next objection, but not for ever.
const MAX_ATTEMPTS: usize = 6;
const COMMAND: &str = "deploy";
/// All checkouts have one Git remote.
const REPOSITORY: &str = "git:shop";

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Harm {
    LostFiles,
    SecondWriter,
    LostProtection,
    CreatedExternal,
    UselessRemedy,
    /// A change that endangers nothing was refused, or its tasks wait without a reason.
    NeedlessRefusal,
    DeletedForeignData,
    DeletedProtectedData,
    /// `down -v` has kept a volume that nobody else needs.
    NotDeleted,
}

/// What a program has seen at its mount.
#[derive(Default)]
struct Memory {
    data: String,
    files: BTreeSet<String>,
    has_backups: bool,
}

pub(super) struct User {
    pub(super) diary: Vec<String>,
    random: SmallRng,
    world: World,
    /// Its objections are overridden, and the checks do not learn of that.
    disabled: Option<Rule>,
    /// By image.
    memories: BTreeMap<String, Memory>,
    has_key: bool,
}

impl User {
    pub(super) fn new(seed: u64, disabled: Option<Rule>) -> User {
        User {
            diary: Vec::new(),
            random: SmallRng::seed_from_u64(seed),
            world: World::new(),
            disabled,
            memories: BTreeMap::new(),
            has_key: false,
        }
    }

    pub(super) fn work(&mut self) -> Result<(), Harm> {
        let mut deployed = ComposeFile::new(&mut self.random);
        if self.random.random_bool(0.1) {
            self.run_under_compose(&deployed);
        }
        for _ in 0..ROUNDS {
            let mut file = deployed.clone();
            let edits =
                if self.world.revisions.is_empty() { 0 } else { self.random.random_range(0..3) };
            match self.random.random_range(0..10) {
                0 | 1 if self.world.revisions.contains_key(&file.stack) => {
                    self.roll_back(&file.stack)?;
                    continue;
                }
                2 | 3 if !self.world.revisions.is_empty() => {
                    if self.random.random_bool(0.2) {
                        self.move_directory();
                    }
                    self.remove_stack(&file.stack);
                    if self.random.random() {
                        file.stack = format!("shop{}", self.random.random_range(0..3));
                    }
                }
                4 if !self.world.revisions.is_empty() => self.move_directory(),
                _ => {}
            }
            (0..edits).for_each(|_| file.edit(&mut self.random));
            if self.deploy(&file)? {
                self.diary.push("deployed".into());
                deployed = file;
            }
        }
        Ok(())
    }

    /// `compose down` leaves the project's directories, and nothing that points to them.
    fn run_under_compose(&mut self, file: &ComposeFile) {
        self.diary.push("runs Compose, and takes it down".into());
        for program in &file.programs {
            let Some(directory) = program.directory() else { continue };
            let data = format!("{}/{directory}", self.world.directory);
            let files = self.world.leave_from_compose(&data).filled_files().cloned().collect();
            self.memories.insert(program.image.into(), Memory { data, files, has_backups: false });
        }
    }

    fn move_directory(&mut self) {
        self.world.move_directory();
        self.diary.push(format!("moves the directory to {}", self.world.directory));
    }

    /// Read-only files are part of the services, and go with them.
    fn remove_stack(&mut self, stack: &str) {
        self.diary.push(format!("removes {stack}"));
        self.world.remove_stack(stack);
        self.has_key = false;
    }

    fn deploy(&mut self, file: &ComposeFile) -> Result<bool, Harm> {
        let machine =
            *[Machine::Node, Machine::Laptop, Machine::Fresh].choose(&mut self.random).unwrap();
        let is_node = machine == Machine::Node;
        let directory =
            if is_node { self.world.directory.clone() } else { format!("/{machine:?}/shop") };
        let mut stack = file.convert(&directory);
        if self.disabled == Some(Rule::ExternalVolume) {
            stack.volumes.values_mut().for_each(|volume| volume.is_external = false);
        }
        let prune = self.random.random_bool(0.3);
        self.diary.push(format!("{machine:?}, prune {prune}, {}", file.describe()));
        let request = Request {
            stack,
            directory,
            prune,
            identity: is_node.then(identity),
            marks: [REPOSITORY.to_owned()].into(),
            resolve: Resolve::Never,
            ..Request::default()
        };
        self.run(request, machine)
    }

    fn roll_back(&mut self, stack: &str) -> Result<(), Harm> {
        let revision = self.world.revisions[stack].choose(&mut self.random).unwrap();
        self.diary.push(format!("wants revision {}", revision.number));
        let request = Request::restoring(stack, revision);
        if self.run(request, Machine::Fresh)? {
            self.diary.push("rolled back".into());
        }
        Ok(())
    }

    /// Returns whether the command has ended with exit code 0.
    fn run(&mut self, mut request: Request, machine: Machine) -> Result<bool, Harm> {
        request.command = COMMAND.into();
        for _ in 0..MAX_ATTEMPTS {
            let cluster = self.world.cluster(&request);
            match plan(&request, &cluster, &mut Checkout { world: &mut self.world, machine }) {
                Ok(plan) => return self.execute(&request, &plan).map(|()| true),
                Err(PlanError::Data(Stopped(objections))) => {
                    if !self.follow(objections, &mut request)? {
                        return Ok(false);
                    }
                }
                Err(error) => {
                    self.diary.push(error.to_string());
                    return Ok(false);
                }
            }
        }
        Err(Harm::UselessRemedy)
    }

    /// Runs the printed commands of the first remedies, or now and then leaves data behind. Returns
    /// `false` to undo the edit instead, which is what a remedy without a command advises.
    fn follow(&mut self, mut objections: Objections, request: &mut Request) -> Result<bool, Harm> {
        let is_careless = self.disabled.is_none() && self.random.random_bool(0.1);
        // A former service that kept running on the left data would be a second copy of its program.
        request.prune |= is_careless;
        for objection in &mut objections.all {
            self.diary.push(format!("! {}", objection.danger));
            if Some(objection.rule) == self.disabled
                || is_careless && objection.rule == Rule::LeftData
            {
                objection.remedies.reverse();
            }
            objection.remedies.truncate(1);
            objection.files.clear();
        }
        let text = objections.to_string().replace("\\\n", "");
        let commands = Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("    ")));
        if !commands.iter().all(|line| line.starts_with(COMMAND) || line.starts_with("shoal ")) {
            return Ok(false);
        }
        for command in commands {
            self.diary.push(format!("$ {command}"));
            match Vec::from_iter(command.split_whitespace()).as_slice() {
                [COMMAND, flags @ ..] => add_flags(request, flags),
                ["shoal", "volume", "convert", source, volume] => {
                    match self.world.convert(source, volume) {
                        Ok(()) => {
                            let moved =
                                self.memories.values_mut().filter(|memory| memory.data == *source);
                            moved.for_each(|memory| memory.data = (*volume).to_owned());
                        }
                        // These errors say what to do first, and have changed nothing.
                        Err(
                            ConvertError::Spread(_)
                            | ConvertError::SeveralNodes(_)
                            | ConvertError::VolumeElsewhere(_),
                        ) => return Ok(false),
                        Err(error) => {
                            self.diary.push(error.to_string());
                            return Err(Harm::UselessRemedy);
                        }
                    }
                }
                _ => return Err(Harm::UselessRemedy),
            }
        }
        Ok(true)
    }

    fn execute(&mut self, request: &Request, plan: &Plan) -> Result<(), Harm> {
        let has_external = |world: &World| world.disks.keys().any(|place| place.name == EXTERNAL);
        let had_external = has_external(&self.world);
        let before = self.world.running.clone();
        self.world.execute(request, plan).unwrap();
        if !had_external && has_external(&self.world) && request.rollback.is_none() {
            return Err(Harm::CreatedExternal);
        }
        if self.disabled.is_none() {
            let named = request.consents.leave_data.iter().map(|name| name.trim_end_matches("all"));
            let directory = format!("{}/", self.world.directory);
            let named = Vec::from_iter(named.map(|name| name.replace("./", &directory)));
            self.memories
                .retain(|_, memory| !named.iter().any(|name| memory.data.starts_with(name)));
        }
        self.check_key(request, plan)?;
        for service in &plan.services {
            let name = service.spec.name();
            if !self.world.running[name]
                .iter()
                .all(|place| before.get(name).is_some_and(|places| places.contains(place)))
            {
                self.check_writers(name, plan)?;
            }
            self.check_data(name)?;
        }
        Ok(())
    }

    fn check_key(&mut self, request: &Request, plan: &Plan) -> Result<(), Harm> {
        let mut all = plan.services.iter().flat_map(|service| service.spec.mounts());
        let certs = all.find(|mount| mount.target.as_deref() == Some(CERTS)).unwrap();
        let image = FilesImage::parse(certs.source.as_ref().unwrap()).unwrap();
        let had_key =
            std::mem::replace(&mut self.has_key, self.world.images[&image.id].files() > 0);
        if had_key && !self.has_key && request.rollback.is_none() {
            self.diary.push("the key is gone".into());
            return Err(Harm::LostFiles);
        }
        Ok(())
    }

    fn check_writers(&mut self, name: &str, plan: &Plan) -> Result<(), Harm> {
        for (other, places) in &self.world.running {
            let is_in_file = plan.services.iter().any(|service| service.spec.name() == other);
            if !is_in_file && places.iter().any(|place| self.world.running[name].contains(place)) {
                self.diary.push(format!("{name} and {other} write {places:?}"));
                return Err(Harm::SecondWriter);
            }
        }
        Ok(())
    }

    /// Then the program writes another file, and the user turns on backups with `service update`.
    fn check_data(&mut self, name: &str) -> Result<(), Harm> {
        let mut spec = self.world.state.service_named(name).unwrap().spec.clone();
        let places = BTreeSet::from_iter(self.world.running[name].clone());
        let memory =
            self.memories.entry(spec.image().trim_end_matches(":latest").to_owned()).or_default();
        for place in &places {
            let present =
                BTreeSet::from_iter(self.world.disks[place].files.filled_files().cloned());
            if !memory.files.is_subset(&present) {
                self.diary.push(format!(
                    "{name} has {place:?}, without {:?} of {}",
                    &memory.files - &present,
                    memory.data
                ));
                return Err(Harm::LostFiles);
            }
        }
        // Replicas with a volume on each node were asked for, and have no common data.
        let Some(place) = places.first().filter(|_| places.len() == 1) else { return Ok(()) };
        // A stopped orphan keeps the backups until it is removed.
        let has_backups = self.world.state.services.values().any(|service| {
            service.spec.mounts()[0].source == spec.mounts()[0].source
                && service.spec.label(BACKUP).is_some()
        });
        if memory.has_backups && !has_backups {
            self.diary.push(format!("{name} has no backups of {place:?}"));
            return Err(Harm::LostProtection);
        }
        let files = &mut self.world.create(place, None).files;
        files.insert_file(&format!("content/row{}", self.diary.len()), b"row");
        memory.files = files.filled_files().cloned().collect();
        memory.data.clone_from(&place.name);
        self.world.report_write(place);
        if spec.image().starts_with("queue") && !memory.has_backups {
            memory.has_backups = true;
            spec.set_label(BACKUP, "@daily");
            self.world.put(spec).unwrap();
            self.world.settle();
        }
        Ok(())
    }
}

fn add_flags(request: &mut Request, flags: &[&str]) {
    let consents = &mut request.consents;
    let mut words = flags.iter().map(ToString::to_string);
    while let Some(flag) = words.next() {
        match flag.as_str() {
            "--prune" => request.prune = true,
            "--leave-data" => consents.leave_data.extend(words.next()),
            "--share-data" => consents.share_data.extend(words.next()),
            "--keep-files" => consents.keep_files.extend(words.next()),
            "--delete-files" => consents.delete_files.extend(words.next()),
            other => panic!("a remedy has the unknown flag {other}"),
        }
    }
}

#[test]
fn staging_and_production_return_to_their_own_data_in_any_order() {
    for seed in 0..10 {
        let mut user = User::new(seed, None);
        let file = ComposeFile::new(&mut user.random);
        let mut deploy = |stack: &str, removed: &[&str]| {
            removed.iter().for_each(|stack| user.remove_stack(stack));
            let mut file = file.clone();
            file.stack = stack.into();
            let directory = "/Laptop/shop".to_owned();
            let stack = file.convert(&directory);
            let request =
                Request { stack, directory, resolve: Resolve::Never, ..Request::default() };
            let cluster = user.world.cluster(&request);
            let checkout = &mut Checkout { world: &mut user.world, machine: Machine::Laptop };
            let plan = plan(&request, &cluster, checkout).map_err(|error| error.to_string())?;
            user.memories.clear();
            user.execute(&request, &plan).unwrap();
            Ok::<_, String>(user.world.running.clone())
        };
        deploy("production", &[]).unwrap();
        let before = deploy("staging", &[]).unwrap();
        deploy("production", &["production", "staging"]).unwrap();
        assert_eq!(deploy("staging", &[]).unwrap(), before);
        let refusal = deploy("live", &["production"]).unwrap_err();
        assert!(refusal.contains("the data of production_db0"), "{refusal}");
    }
}
