//! A cluster's real state and decisions, with a model of its disks.
use crate::{Cluster, LiveService, Plan, Request, Step};
use shoal_bind_mounts::{Claim, NodeId, NodeSurvey, ServiceSurvey, Survey};
use shoal_decisions::{
    Allocator, Orchestrator, Scheduler,
    conversion::{self, ConvertError},
    dangers, usage,
};
use shoal_files::{FileIdentity, PathKind, PathReport, SentFiles, Tree};
use shoal_model::{
    Change, DataFormat, JoinTokens, Meta, Node, NodeDescription, NodeOverlay, NodeState, Object,
    State, Timestamp, VolumeClaim,
    data::{ConversionStep, ConvertRequest, DataId},
    engines::EngineReport,
    stacks::{
        HISTORIES, History, Outcome, Outline, Revision, RevisionNumber, USES, Uses, services_of,
    },
};
use std::{collections::BTreeMap, net::Ipv4Addr, time::Duration};

pub(super) const PROJECT_NODE: &str = "n1";
pub(super) const NODES: [&str; 3] = [PROJECT_NODE, "n2", "n3"];
/// Stands for the node of a volume that all nodes can mount.
pub(super) const FILE_SERVER: &str = "nas";

/// A volume or path on one node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Place {
    pub(super) node: String,
    pub(super) name: String,
}

#[derive(Clone)]
pub(super) struct Stored {
    pub(super) files: Tree,
    pub(super) sent: SentFiles,
}

#[derive(Default)]
pub(super) struct World {
    pub(super) state: State,
    pub(super) orchestrator: Orchestrator,
    pub(super) allocator: Allocator,
    pub(super) scheduler: Scheduler,
    pub(super) disks: BTreeMap<Place, Stored>,
    /// Project files by their image's id.
    pub(super) images: BTreeMap<String, Tree>,
    /// What each service's running tasks write.
    pub(super) running: BTreeMap<String, Vec<Place>>,
    pub(super) revisions: BTreeMap<String, Vec<Revision>>,
    /// The project's directory on its node.
    pub(super) directory: String,
    /// What each running task mounts, by the task's id.
    pub(super) mounted: BTreeMap<String, Place>,
    /// The time that has passed besides one tick for each change.
    pub(super) waited: Duration,
    /// What Compose has left on that node.
    engines: Option<EngineReport>,
}

impl Place {
    pub(super) fn new(node: &str, name: &str) -> Place {
        Place { node: node.into(), name: name.into() }
    }
}

impl World {
    pub(super) fn new() -> World {
        let mut world = World { directory: "/srv/first".into(), ..World::default() };
        world.apply(vec![world.state.migration(DataFormat::V7)]);
        world.apply(vec![Change::Put(Object::Cluster(settings().into()))]);
        world.apply(NODES.map(|id| Change::Put(Object::Node(node(id).into()))).into());
        world
    }

    pub(super) fn now(&self) -> Timestamp {
        Timestamp(self.state.version.cast_signed()).after(self.waited)
    }

    pub(super) fn apply(&mut self, changes: Vec<Change>) {
        self.state.apply(self.state.version + 1, self.now(), changes).unwrap();
    }

    pub(super) fn files(&self, place: &Place) -> Option<&Tree> {
        self.disks.get(place).map(|stored| &stored.files)
    }

    /// A directory with a file on the project's node, and a network. The cluster knows neither.
    pub(super) fn leave_from_compose(&mut self, path: &str) -> &Tree {
        self.engines.get_or_insert_default().projects.insert("shop".into());
        let mut files = Tree::empty_directory();
        files.insert_file("content/old-row", path.as_bytes());
        let stored = Stored { files, sent: SentFiles::default() };
        &self.disks.entry(Place::new(PROJECT_NODE, path)).or_insert(stored).files
    }

    /// Running containers keep the directories that they have mounted.
    pub(super) fn move_directory(&mut self) {
        let new = format!("/srv/moved{}", self.state.version);
        let old = std::mem::replace(&mut self.directory, new.clone());
        let moved = |place: &Place| Place::new(&place.node, &place.name.replace(&old, &new));
        self.disks =
            self.disks.iter().map(|(place, stored)| (moved(place), stored.clone())).collect();
        let places = self.running.values_mut().flatten().chain(self.mounted.values_mut());
        places.for_each(|place| *place = moved(place));
    }

    pub(super) fn cluster(&self, request: &Request) -> Cluster {
        let mut cluster = Cluster::default();
        for service in services_of(&self.state, &request.stack.name) {
            let live = LiveService {
                id: service.id.clone(),
                created: Some(service.meta.created),
                spec: service.spec.clone(),
                ..LiveService::default()
            };
            cluster.services.insert(service.name().to_owned(), live);
        }
        let mut asked = request.survey_request(&cluster);
        let mut survey = Survey::of_history(&self.state, &mut asked, &|_| true).unwrap();
        let forecast = dangers::forecast(&self.state, &asked.specs).unwrap();
        let others = usage::of_other_stacks(&self.state, &asked.stack).unwrap();
        survey.with_one_copy = forecast.with_one_copy;
        survey.add_dangers(&mut asked, forecast.dangers, others, &|_| true);
        survey.manager = NodeId(PROJECT_NODE.into());
        let prefix = format!("{}_", asked.stack);
        let wanted = asked.data();
        let concerns = |name: &str| wanted.meets(name) || name.starts_with(&prefix);
        for node in self.state.nodes.values() {
            let id = NodeId(node.id.clone());
            let look =
                |name: &String| (name.clone(), report(self.files(&Place::new(&node.id, name))));
            let mut found = NodeSurvey {
                hostname: node.id.clone(),
                is_available: true,
                ..NodeSurvey::default()
            };
            if node.id == PROJECT_NODE {
                found.engines.clone_from(&self.engines);
            }
            found.paths.extend(asked.paths.iter().map(look));
            if let Some(directory) =
                found.paths.get_mut(&self.directory).filter(|_| node.id == PROJECT_NODE)
            {
                *directory = PathReport {
                    kind: PathKind::Directory,
                    identity: Some(identity()),
                    ..PathReport::default()
                };
            }
            for name in node
                .description
                .iter()
                .flat_map(|description| &description.volumes)
                .filter(|name| concerns(name))
            {
                survey.copies.entry(name.clone()).or_default().insert(id.clone());
                found.volumes.extend(asked.wants_engines.then(|| look(name)));
            }
            survey.claims.extend(
                node.volume_claims.iter().filter(|claim| concerns(&claim.volume)).map(|claim| {
                    Claim {
                        name: claim.volume.clone(),
                        node: Some(id.clone()),
                        hostname: node.id.clone(),
                        service: claim.service.clone(),
                        is_in_use: self.state.service_named(&claim.service).is_some(),
                    }
                }),
            );
            survey.nodes.insert(id, found);
        }
        for (name, template) in asked.services {
            let suitable = shoal_decisions::suitable_nodes(&self.state, &template).into_iter();
            let suitable = suitable.map(|node| NodeId(node.id.clone())).collect();
            let running = self
                .running
                .get(&name)
                .into_iter()
                .flatten()
                .map(|place| NodeId(place.node.clone()))
                .collect();
            survey.services.insert(name, ServiceSurvey { suitable, running });
        }
        Cluster { survey, ..cluster }
    }

    pub(super) fn execute(&mut self, request: &Request, plan: &Plan) -> Result<(), String> {
        let mut rehearsal =
            World { state: self.state.clone(), waited: self.waited, ..World::default() };
        for step in &plan.steps {
            if let Step::RemoveService { name, .. } = step {
                rehearsal.remove(name);
            }
        }
        plan.services.iter().try_for_each(|service| rehearsal.put(service.spec.clone()))?;
        for keep in &plan.data.paths {
            self.create(&Place::new(&keep.node.0, &keep.path), keep.choose.then_some(""));
        }
        for (volume, seed) in &plan.data.seeds {
            for node in &seed.nodes {
                self.create(&Place::new(&node.0, volume), None).sent.settle(&seed.settlement);
            }
        }
        for step in &plan.steps {
            if let Step::RemoveService { name, .. } = step {
                self.remove(name);
            }
        }
        self.settle();
        plan.services.iter().try_for_each(|service| self.put(service.spec.clone()))?;
        self.record(request, plan);
        self.settle();
        Ok(())
    }

    fn record(&mut self, request: &Request, plan: &Plan) {
        let stack = &request.stack.name;
        let mut history: History = HISTORIES.get(&self.state, stack).unwrap().unwrap_or_default();
        let number = RevisionNumber(history.revisions.len() as u64 + 1);
        let origin = request.origin();
        let outline: Revision<Outline> = Revision {
            number,
            origin,
            started: self.now(),
            finished: Some(self.now()),
            outcome: Outcome::Succeeded,
            ..Revision::default()
        };
        history.push(&self.state, stack, outline.clone());
        let revision = outline.with_content(plan.content());
        let uses = serde_json::to_vec(&Uses::of(&revision.content)).unwrap();
        self.apply(USES.put(&self.state, stack, number, &uses).unwrap());
        self.apply(HISTORIES.put(&self.state, stack, &history).unwrap());
        self.apply(usage::allow_sharing(&self.state, stack, &plan.data.shared).unwrap());
        self.revisions.entry(stack.clone()).or_default().push(revision);
    }

    /// Creates the data if it is missing, and lets its node report it.
    pub(super) fn create(&mut self, place: &Place, claimant: Option<&str>) -> &mut Stored {
        let mut node = self.state.nodes[&*place.node].clone();
        let volumes = &mut node.description.as_mut().unwrap().volumes;
        if let Err(index) = volumes.binary_search(&place.name) {
            volumes.insert(index, place.name.clone());
        }
        let claims = &mut node.volume_claims;
        if let Some(service) = claimant
            && !claims.iter().any(|claim| claim.volume == place.name && claim.service == service)
        {
            let generation = claims
                .iter()
                .find(|claim| claim.volume == place.name)
                .map_or(0, |claim| claim.generation);
            claims.push(VolumeClaim {
                volume: place.name.clone(),
                service: service.into(),
                since: self.state.version,
                seen: true,
                removed_node: String::new(),
                generation,
            });
            claims.sort();
        }
        self.apply(vec![Change::Put(Object::Node(node.into()))]);
        self.stored(place)
    }

    pub(super) fn stored(&mut self, place: &Place) -> &mut Stored {
        self.disks.entry(place.clone()).or_insert_with(|| Stored {
            files: Tree::empty_directory(),
            sent: SentFiles::default(),
        })
    }

    pub(super) fn convert(&mut self, source: &str, volume: &str) -> Result<(), ConvertError> {
        let request = ConvertRequest {
            source: DataId::parse(source),
            volume: DataId::parse(volume),
            node: None,
        };
        let begun = conversion::step(&self.state, &ConversionStep::Begin(request), self.now())?;
        if begun.conversion.is_finished {
            return Ok(());
        }
        self.apply(begun.changes);
        self.settle();
        let node = &begun.conversion.node.0;
        let files = self.disks[&Place::new(node, source)].files.clone();
        *self.create(&Place::new(node, volume), None) =
            Stored { files, sent: SentFiles::default() };
        let finished =
            conversion::step(&self.state, &ConversionStep::Finish(begun.conversion), self.now())?;
        self.apply(finished.changes);
        self.settle();
        Ok(())
    }
}

/// Of the project's directory on its node.
pub(super) fn identity() -> FileIdentity {
    FileIdentity { boot: PROJECT_NODE.into(), device: 1, inode: 1 }
}

pub(super) fn report(tree: Option<&Tree>) -> PathReport {
    let Some(tree) = tree else { return PathReport::default() };
    PathReport {
        kind: if tree.is_placeholder() { PathKind::Empty } else { PathKind::Directory },
        digest: Some(tree.digest()),
        files: Some(tree.filled_files().filter(|path| !path.ends_with("README")).count() as u64),
        ..PathReport::default()
    }
}

fn settings() -> shoal_model::Cluster {
    shoal_model::Cluster {
        id: "cluster".to_owned(),
        meta: Meta::default(),
        spec: Default::default(),
        root_certificate: String::new(),
        root_key: String::new(),
        join_tokens: JoinTokens { worker: String::new(), manager: String::new() },
        address_pools: vec!["10.0.0.0/8".parse().unwrap()],
        subnet_size: 24,
        ipv6_pool: "fd00:1::/48".parse().unwrap(),
        data_path_port: 51820,
        removed_nodes: BTreeMap::new(),
        stranded_volumes: Vec::new(),
        unlock_key: None,
        root_rotation: None,
    }
}

fn node(id: &str) -> Node {
    Node {
        description: Some(NodeDescription {
            hostname: id.to_owned(),
            ..NodeDescription::default()
        }),
        overlay: NodeOverlay {
            public_key: Some(format!("key-{id}")),
            endpoint: Some("192.0.2.1:51820".parse().unwrap()),
            address: Some(Ipv4Addr::new(10, 0, 0, id.as_bytes()[1])),
        },
        ..Node::new(id.to_owned(), NodeState::Ready)
    }
}
