//! Volumes: each has to lead to Docker's files, on the node where Docker's task has used it.
use super::{Data, Plan, Step, cluster::Cluster};
use crate::{
    commands::migrate::{
        service::{MOVED_FROM, Places, restarted, volume_mounts, writes_to_host},
        side::{Side, hostname, named},
    },
    text::{at, list, number},
};
use serde_json::{Value, json};
use shoal_template::{Context, expand};
use std::collections::BTreeSet;

/// Label of volumes without a name.
pub(super) const ANONYMOUS: &str = "com.docker.volume.anonymous";
/// Label of a task's container.
const SERVICE_ID: &str = "com.docker.swarm.service.id";

/// Gives the volumes of this host's Docker to Shoal. Both then use the same files.
pub(super) fn give(plan: &mut Plan, daemon: &Side, swarm: Option<&Side>, here: &Side) {
    let outdated = swarm.map(|swarm| of_slots_elsewhere(swarm, &here.hostname)).unwrap_or_default();
    for volume in daemon.volumes.iter().filter(|volume| !is_anonymous(volume)) {
        let name = at(volume, "/Name");
        match named(&here.volumes, name) {
            Some(present) if leads_to(present, volume) => {}
            Some(_) => plan.notes.push(format!(
                "volume {name} exists here with other files than Docker's, and stays. To get \
                 Docker's, remove it with `shoal volume rm {name}`, and repeat this"
            )),
            None if outdated.contains(name) => {}
            None => {
                let mut labels = volume["Labels"].clone();
                labels[MOVED_FROM] = daemon.id.as_str().into();
                plan.steps.push(Step::Volume(json!({
                    "Name": name,
                    "Driver": at(volume, "/Driver"),
                    "DriverOpts": options_for(volume),
                    "Labels": labels,
                })));
            }
        }
    }
}

/// Docker sees a volume as unused once its service has moved.
pub(super) fn warn_of_prune(plan: &mut Plan) {
    let uses_dockers_files = |step: &Step| match step {
        Step::Volume(request) => at(request, "/DriverOpts/o") == "bind",
        Step::Service(moved) => !moved.data.volumes.is_empty(),
        _ => false,
    };
    if plan.steps.iter().any(uses_dockers_files) {
        plan.notes.push(
            "the files of moved volumes stay in Docker's directory, and Docker considers them \
             unused: `docker volume prune -a` and `docker volume rm` would delete the live data"
                .to_owned(),
        );
    }
}

fn is_anonymous(volume: &Value) -> bool {
    let name = at(volume, "/Name");
    volume["Labels"].get(ANONYMOUS).is_some()
        || name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit())
}

/// The options by which a volume here has the files of one of Docker's.
fn options_for(volume: &Value) -> Value {
    match volume["Options"].as_object().filter(|options| !options.is_empty()) {
        None if at(volume, "/Driver") == "local" => {
            json!({ "type": "none", "o": "bind", "device": at(volume, "/Mountpoint") })
        }
        options => json!(options),
    }
}

fn leads_to(volume: &Value, dockers: &Value) -> bool {
    let driver = |of: &Value| at(of, "/Driver").trim_end_matches(":latest").to_owned();
    driver(volume) == driver(dockers)
        && (driver(volume) != "local"
            || at(volume, "/Options/device") == at(&options_for(dockers), "/device"))
}

/// Like [`leads_to`] where Docker's daemon cannot be asked: whether a move on that node has made the
/// volume. Earlier versions gave it no label.
fn was_moved(volume: &Value) -> bool {
    let directory = format!("/volumes/{}/_data", at(volume, "/Name"));
    volume["Labels"].get(MOVED_FROM).is_some()
        || at(volume, "/Driver") != "local"
        || at(volume, "/Options/device").ends_with(&directory)
}

/// The driver and the device that a mount gives a new volume.
fn definition(mount: &Value) -> Value {
    let config = &mount["VolumeOptions"]["DriverConfig"];
    let driver = Some(at(config, "/Name")).filter(|name| !name.is_empty()).unwrap_or("local");
    json!({ "Driver": driver, "Options": config["Options"] })
}

/// Whether a definition gives all nodes the same files: those of a plugin or of a server.
fn is_remote(definition: &Value) -> bool {
    let device = at(definition, "/Options/device");
    at(definition, "/Driver") != "local"
        || !device.is_empty() && (!device.starts_with('/') || device.starts_with("//"))
}

/// The name of a volume for one task.
#[derive(PartialEq)]
enum Name {
    /// Each task has a new volume.
    OfTask,
    /// It has the id of a node or of the service, which are others here.
    ById,
    OfSlot(String),
    Plain(String),
}

impl Name {
    fn of(service: &Value, mount: &Value, (slot, host): &(i64, String)) -> Name {
        let labels = service["Spec"]["Labels"].as_object().into_iter().flatten();
        let labels = labels.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.into())));
        let context = Context {
            service_name: at(service, "/Spec/Name").to_owned(),
            service_labels: labels.collect(),
            node_hostname: host.clone(),
            task_slot: slot.to_string(),
            ..Context::default()
        };
        let source = at(mount, "/Source");
        let name = expand("a volume", source, &context).unwrap_or_default();
        let depends_on = |fields: fn(&mut Context) -> Vec<&mut String>| {
            let mut other = context.clone();
            fields(&mut other).into_iter().for_each(|field| field.push('0'));
            expand("a volume", source, &other).unwrap_or_default() != name
        };
        if source.is_empty() || depends_on(|c| vec![&mut c.task_id, &mut c.task_name]) {
            return Name::OfTask;
        }
        let by_id = depends_on(|c| vec![&mut c.service_id, &mut c.node_id]);
        match depends_on(|c| vec![&mut c.task_slot]) {
            // The slot of a global service's task is the id of its node.
            of_slot if by_id || of_slot && *slot == 0 => Name::ById,
            true => Name::OfSlot(name),
            false => Name::Plain(name),
        }
    }
}

/// Volumes of slots whose tasks are on other hosts. What this host has by these names is outdated.
fn of_slots_elsewhere(swarm: &Side, host: &str) -> BTreeSet<String> {
    let (mut elsewhere, mut here) = (BTreeSet::new(), BTreeSet::new());
    for service in &swarm.services {
        for place in swarm.places(service) {
            for mount in volume_mounts(&service["Spec"]) {
                match Name::of(service, mount, &place) {
                    Name::OfSlot(name) | Name::Plain(name) if place.1 == host => here.insert(name),
                    Name::OfSlot(name) => elsewhere.insert(name),
                    _ => false,
                };
            }
        }
    }
    &elsewhere - &here
}

impl Cluster<'_> {
    /// Where a service has to start, or why it would not find its data. `planned` are the steps so
    /// far.
    pub(super) fn data(&self, service: &Value, planned: &[Step]) -> Result<Data, String> {
        let spec = restarted(&service["Spec"]);
        let mut places = self.swarm.places(service);
        let (mut mounts, any) = (Vec::new(), (1, String::new()));
        for mount in volume_mounts(&spec) {
            if is_remote(&definition(mount)) {
                self.check_remote(service, mount, &places)?;
            } else if Name::of(service, mount, &any) != Name::OfTask {
                mounts.push(mount);
            }
        }
        if mounts.is_empty() && (places.is_empty() || !writes_to_host(&spec)) {
            return Ok(Data::default());
        }
        if places.is_empty() {
            places = self.only_place(&spec).ok_or_else(|| {
                format!(
                    "no task shows which node has the current files of its volume {}: start it in \
                     Docker, or name the node there with --constraint-add node.hostname==NODE",
                    at(mounts[0], "/Source")
                )
            })?;
        }
        let slots = Vec::from_iter(places.iter().map(|(slot, _)| *slot));
        if slots.windows(2).any(|pair| pair[0] == pair[1] && pair[0] > 0) {
            return Err(
                "one of its slots runs on two nodes: wait for its update in Docker".to_owned()
            );
        }
        let hosts: BTreeSet<&str> = places.iter().map(|(_, host)| host.as_str()).collect();
        let mut volumes = BTreeSet::new();
        let mut of_slots = BTreeSet::new();
        for (mount, place) in mounts.iter().flat_map(|m| places.iter().map(move |p| (*m, p))) {
            let name = match Name::of(service, mount, place) {
                Name::Plain(name) => name,
                Name::OfSlot(name) => {
                    of_slots.insert(name.clone());
                    name
                }
                Name::OfTask | Name::ById => {
                    return Err(format!(
                        "the name of its volume {} contains an ID that is different here: create \
                         the service here with the names that its volumes have",
                        at(mount, "/Source")
                    ));
                }
            };
            if self.check_volume(&place.1, &name, mount, planned)? {
                volumes.insert((place.1.clone(), name));
            }
        }
        if !of_slots.is_empty() {
            check_slots(&spec, &places)?;
        }
        // The scheduler finds the node of each slot by the name of its volume.
        for (name, host) in of_slots.iter().flat_map(|n| hosts.iter().map(move |h| (n, *h))) {
            let is_current = volumes.contains(&(host.to_owned(), name.clone()));
            if !is_current && self.volume(host, name)?.is_some() {
                return Err(format!(
                    "{host} has an outdated copy of its volume {name}: run `shoal volume rm {name}` \
                     there, which leaves Docker's files"
                ));
            }
        }
        let constraints = self.constraints(&hosts)?;
        Ok(Data { places, constraints, volumes })
    }

    /// The places of a service without tasks, if only one node can have had them.
    fn only_place(&self, spec: &Value) -> Option<Places> {
        let constraints = list(spec, "/TaskTemplate/Placement/Constraints");
        let demanded = constraints.iter().filter_map(|text| text.as_str()?.split_once("=="));
        let admitted = |node: &&Value| {
            demanded.clone().all(|(key, value)| match key.trim() {
                "node.hostname" => value.trim().eq_ignore_ascii_case(hostname(node)),
                _ => true,
            })
        };
        let [node] = self.swarm.nodes.iter().filter(admitted).collect::<Vec<_>>()[..] else {
            return None;
        };
        let slots = match spec.pointer("/Mode/Replicated") {
            Some(mode) => 1..=number(mode, "/Replicas").max(1),
            None => 0..=0,
        };
        Some(slots.map(|slot| (slot, hostname(node).to_owned())).collect())
    }

    /// Shoal's volume of this name on a host.
    fn volume(&self, host: &str, name: &str) -> Result<Option<&Value>, String> {
        match self.here.node_volumes.get(host) {
            _ if host == self.here.hostname => Ok(named(&self.here.volumes, name)),
            Some(Ok(volumes)) => Ok(named(volumes, name)),
            Some(Err(reason)) => Err(format!("the volumes of {host} are not known: {reason}")),
            None => Ok(None),
        }
    }

    /// Checks that a task on this host gets Docker's files by this name. Returns whether the volume
    /// exists before the task does.
    fn check_volume(
        &self,
        host: &str,
        name: &str,
        mount: &Value,
        planned: &[Step],
    ) -> Result<bool, String> {
        let creates = |step: &Step| matches!(step, Step::Volume(v) if at(v, "/Name") == name);
        if host == self.here.hostname && planned.iter().any(creates) {
            return Ok(true);
        }
        let daemon = self.daemons.iter().find(|daemon| daemon.hostname == host);
        let dockers = daemon.and_then(|daemon| named(&daemon.volumes, name));
        let defined = Some(definition(mount)).filter(|d| !at(d, "/Options/device").is_empty());
        match (self.volume(host, name)?, dockers.or(defined.as_ref())) {
            (Some(volume), Some(dockers)) if leads_to(volume, dockers) => Ok(true),
            (Some(volume), _) if dockers.is_none() && was_moved(volume) => Ok(true),
            (Some(_), _) => Err(other_files(name, host)),
            // Docker has never made it, or the mount names the directory.
            (None, _) if dockers.is_none() && (daemon.is_some() || defined.is_some()) => Ok(false),
            (None, _) => Err(format!(
                "its volume {name} is on {host}: let that node join, and run `shoal migrate` there \
                 first, with that host's Docker"
            )),
        }
    }

    /// A volume that a node has already would be taken in place of the one that a mount defines.
    fn check_remote(&self, service: &Value, mount: &Value, places: &Places) -> Result<(), String> {
        let any = (1, String::new());
        for place in places.iter().chain([&any]) {
            let (Name::Plain(name) | Name::OfSlot(name)) = Name::of(service, mount, place) else {
                continue;
            };
            for host in self.here.nodes.iter().map(hostname) {
                let volume = self.volume(host, &name).ok().flatten();
                if volume.is_some_and(|v| !was_moved(v) && !leads_to(v, &definition(mount))) {
                    return Err(other_files(&name, host));
                }
            }
        }
        Ok(())
    }

    /// Constraints that admit these hosts only.
    fn constraints(&self, hosts: &BTreeSet<&str>) -> Result<Vec<String>, String> {
        let takes_tasks = |host: &str| {
            self.here.nodes.iter().any(|node| {
                hostname(node) == host
                    && at(node, "/Spec/Availability") == "active"
                    && at(node, "/Status/State") != "down"
            })
        };
        if let Some(host) = hosts.iter().find(|host| !takes_tasks(host)) {
            return Err(format!(
                "its data is on {host}, which is not a ready and active node here"
            ));
        }
        if let (Some(host), 1) = (hosts.first(), hosts.len()) {
            return Ok(vec![format!("node.hostname=={host}")]);
        }
        let others = self.here.nodes.iter().filter(|node| !hosts.contains(hostname(node)));
        Ok(others.map(|node| format!("node.id!={}", at(node, "/ID"))).collect())
    }

    /// Paths of a service's volumes that belong to one task. Those that an image declares are only
    /// known from the containers.
    pub(super) fn anonymous_volumes<'a>(&'a self, service: &'a Value) -> BTreeSet<&'a str> {
        let any = (1, String::new());
        let mounts = volume_mounts(&service["Spec"]);
        let given = mounts.filter(|mount| Name::of(service, mount, &any) == Name::OfTask);
        let containers = self.daemons.iter().flat_map(|daemon| &daemon.containers);
        let containers = containers.filter(|c| c["Labels"][SERVICE_ID] == service["ID"]);
        let found = containers.flat_map(|c| list(c, "/Mounts")).filter(|m| is_anonymous(m));
        let given = given.map(|mount| at(mount, "/Target"));
        given.chain(found.map(|mount| at(mount, "/Destination"))).collect()
    }
}

/// The tasks here get the slots from 1 on, and Docker's may have gaps after a service has shrunk.
fn check_slots(spec: &Value, places: &Places) -> Result<(), String> {
    let replicas = number(spec, "/Mode/Replicated/Replicas");
    match (1..=replicas).find(|slot| places.iter().all(|(known, _)| known != slot)) {
        None => Ok(()),
        Some(slot) => Err(format!(
            "its volumes are named by slots, and no task of Docker's has run in slot {slot}, which \
             it would have here: scale it in Docker until the slots have no gap"
        )),
    }
}

fn other_files(name: &str, host: &str) -> String {
    format!(
        "the volume {name} on {host} has other files here than in Docker: run `shoal volume rm \
         {name}` and `shoal migrate` there"
    )
}
