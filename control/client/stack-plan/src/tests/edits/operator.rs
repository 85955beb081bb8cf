//! Somebody who keeps one database running, on any kind of storage, while its nodes come and go.
use super::{
    checkout::{Checkout, Machine},
    project::TARGET,
    user::Harm,
    world::{FILE_SERVER, NODES, Place, World},
};
use crate::{Request, Resolve, Spec as _, plan, stopped, stopping::resumed};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng, seq::IndexedRandom as _};
use serde_json::json;
use shoal_decisions::volume_standing;
use shoal_model::{
    Availability, Change, Node, NodeState, Object, VolumeStanding, data::DataId,
    docker::ServiceSpec,
};

const SERVICE: &str = "shop_db";
const ROUNDS: usize = 12;
const ROW: &str = "content/row";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Storage {
    Named,
    OfSlot,
    Anonymous,
    HostPath,
    FileServer,
}

pub(super) const KINDS: [Storage; 5] =
    [Storage::Named, Storage::OfSlot, Storage::Anonymous, Storage::HostPath, Storage::FileServer];

/// A protection that the operator's nodes lack, to show that the sequences find its absence.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Flaw {
    /// Nodes do not report a write to an anonymous volume.
    NoReports,
    /// A standalone container mounts any name.
    MountsAnywhere,
    /// `volume rm` only asks whether a container runs with the volume.
    RemovesUnmounted,
}

pub(super) struct Operator {
    pub(super) diary: Vec<String>,
    random: SmallRng,
    world: World,
    storage: Storage,
    flaw: Option<Flaw>,
    /// Where the row is, once it has been written.
    home: Option<Place>,
    is_stopped: bool,
    /// The node that is down or drained.
    absent: Option<&'static str>,
}

impl Operator {
    pub(super) fn new(seed: u64, storage: Storage, flaw: Option<Flaw>) -> Operator {
        Operator {
            diary: Vec::new(),
            random: SmallRng::seed_from_u64(seed),
            world: World::new(),
            storage,
            flaw,
            home: None,
            is_stopped: false,
            absent: None,
        }
    }

    pub(super) fn work(&mut self) -> Result<(), Harm> {
        self.up()?;
        for _ in 0..ROUNDS {
            let node = *NODES.choose(&mut self.random).unwrap();
            match self.random.random_range(0..10) {
                0 => self.stop_or_start(),
                1 => self.restart(),
                2 => self.lose_or_restore(node, |node| node.availability = Availability::Drain),
                3 | 4 => self.lose_or_restore(node, |node| node.status.state = NodeState::Down),
                5 => self.mount_standalone(node)?,
                6 => self.remove_volume(),
                _ => self.write(),
            }
            self.world.settle();
            self.check()?;
        }
        Ok(())
    }

    fn up(&mut self) -> Result<(), Harm> {
        let (source, volume) = match self.storage {
            Storage::Named => ("rows:", json!({})),
            Storage::OfSlot => ("rows:", json!({ "name": "rows-{{.Task.Slot}}" })),
            Storage::Anonymous => ("", json!({})),
            Storage::HostPath => ("/srv/rows:", json!({})),
            Storage::FileServer => {
                ("rows:", json!({ "driver_opts": { "type": "nfs", "device": ":/rows" } }))
            }
        };
        let mount = format!("{source}{TARGET}");
        let db = json!({ "image": "postgres:17", "restart": "always", "volumes": [mount] });
        let file = json!({ "services": { "db": db }, "volumes": { "rows": volume } });
        let unset = |_: &str| None;
        let converted = shoal_stackfile::convert(&file, "/", &|_| Ok(Vec::new()), &unset, &unset);
        let stack = converted.unwrap().0.typed("shop").unwrap();
        let directory = "/srv/shop".into();
        let request = Request { stack, directory, resolve: Resolve::Never, ..Request::default() };
        let cluster = self.world.cluster(&request);
        let checkout = &mut Checkout { world: &mut self.world, machine: Machine::Fresh };
        let plan = plan(&request, &cluster, checkout).map_err(|_| Harm::NeedlessRefusal)?;
        self.world.execute(&request, &plan).map_err(|_| Harm::NeedlessRefusal)
    }

    fn spec(&self) -> ServiceSpec {
        self.world.state.service_named(SERVICE).unwrap().spec.clone()
    }

    fn stop_or_start(&mut self) {
        self.is_stopped = !self.is_stopped;
        self.diary.push(if self.is_stopped { "stop" } else { "start" }.to_owned());
        let spec = self.spec();
        let changed = if self.is_stopped { stopped(&spec, None) } else { resumed(&spec) };
        self.world.put(changed.unwrap()).unwrap();
    }

    fn restart(&mut self) {
        self.diary.push("restart".to_owned());
        let mut spec = self.spec();
        spec.set_force_update(spec.force_update() + spec.restart_step());
        self.world.put(spec).unwrap();
    }

    fn lose_or_restore(&mut self, id: &'static str, lose: fn(&mut Node)) {
        let returning = self.absent.take();
        let mut node = self.world.state.nodes[returning.unwrap_or(id)].clone();
        node.availability = Availability::Active;
        node.status.state = NodeState::Ready;
        if returning.is_none() {
            lose(&mut node);
            self.absent = Some(id);
        }
        self.diary.push(format!("{}: {:?}, {:?}", node.id, node.status.state, node.availability));
        self.world.apply(vec![Change::Put(Object::Node(node.into()))]);
    }

    fn write(&mut self) {
        let Some(place) = self.places().pop().filter(|place| self.is_up(&place.node)) else {
            return;
        };
        self.diary.push(format!("write to {place:?}"));
        self.world.disks.get_mut(&place).unwrap().files.insert_file(ROW, b"row");
        if self.flaw != Some(Flaw::NoReports) {
            self.world.report_write(&place);
        }
        self.home = Some(place);
    }

    /// The volume with the row, if it is on a node.
    fn volume(&self) -> Option<Place> {
        let is_local_volume = |place: &Place| {
            place.node != FILE_SERVER && DataId::parse(&place.name).host_path().is_none()
        };
        self.home.clone().filter(is_local_volume)
    }

    /// `docker run -v VOLUME:/data … tar` gets the row or is refused, but never on the row's node.
    fn mount_standalone(&mut self, node: &str) -> Result<(), Harm> {
        let Some(home) = self.volume() else { return Ok(()) };
        self.diary.push(format!("run -v on {node}"));
        let standing = volume_standing(&self.world.state, node, &home.name);
        let is_refused = matches!(standing, VolumeStanding::Elsewhere(_))
            && self.flaw != Some(Flaw::MountsAnywhere);
        match (node == home.node, is_refused) {
            (true, true) => Err(Harm::NeedlessRefusal),
            (false, false) => Err(Harm::LostFiles),
            _ => Ok(()),
        }
    }

    /// `volume rm` on every node.
    fn remove_volume(&mut self) {
        let Some(home) = self.volume() else { return };
        self.diary.push("volume rm".to_owned());
        for node in NODES {
            let place = Place::new(node, &home.name);
            let standing = volume_standing(&self.world.state, node, &home.name);
            let is_needed = matches!(standing, VolumeStanding::Mounted(_))
                && self.flaw != Some(Flaw::RemovesUnmounted);
            if !is_needed && !self.places().contains(&place) && self.is_up(node) {
                self.world.delete(&place);
            }
        }
    }

    fn check(&mut self) -> Result<(), Harm> {
        let places = self.places();
        self.diary.push(format!("  tasks have {places:?}"));
        if let Some(home) = &self.home
            && (self.world.files(home).is_none() || places.iter().any(|place| place != home))
        {
            return Err(Harm::LostFiles);
        }
        if places.len() > 1 && self.storage == Storage::FileServer {
            return Err(Harm::SecondWriter);
        }
        let is_free = self.storage == Storage::Anonymous && self.home.is_none();
        let has_absent_home = self.absent.is_some_and(|absent| {
            let mut disks = self.world.disks.keys();
            disks.any(|place| place.node == absent)
        });
        // A task on a silent node may still write a file server, so it counts as running there.
        let runs = places.iter().any(|place| self.is_up(&place.node));
        if !self.is_stopped && !runs && (is_free || !has_absent_home) {
            self.diary.extend(self.world.waits(SERVICE));
            return Err(Harm::NeedlessRefusal);
        }
        Ok(())
    }

    fn places(&self) -> Vec<Place> {
        // A task on a node that is down may have an unused anonymous volume, and a successor elsewhere.
        let mut places = self.world.running[SERVICE].clone();
        places.retain(|place| self.storage != Storage::Anonymous || self.is_up(&place.node));
        places
    }

    fn is_up(&self, node: &str) -> bool {
        let node = self.world.state.nodes.get(node);
        node.is_none_or(|node| node.status.state == NodeState::Ready)
    }
}
