//! Where its volumes let a task run, and why it waits if it cannot.
use super::{
    anonymous,
    claims::{self, Use, has_lapsed, has_owner, is_missing},
    generations::Copies,
    host_paths::formerly_kept,
    mounts::{self, Mounted, may_have_data},
};
use crate::{
    constraints::Constraint,
    diagnosis::{list, nodes::selector},
    filters::{Filters, Refusal, takes_tasks},
    groups::Groups,
    schedules::label,
};
use shoal_labels::{ANONYMOUS, FIRST_NODE};
use shoal_model::{
    Availability, Load, Node, NodeState, Privileges, Service, State, Task, TaskState,
    binds::FilesInPlace,
    bugs::{self, Bug},
    data::{CONVERSIONS, Conversion, DataId},
    docker,
};
use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The nodes that a task's volumes allow.
pub(crate) enum Placement<'a> {
    /// All.
    Anywhere,
    /// All, but these have its files, or suit the other services that will share its new volumes.
    Preferably(Vec<&'a Node>),
    /// Only these, which have these volumes. Without a name, they have anonymous ones.
    On(Vec<&'a Node>, Vec<DataId>),
    /// None for now.
    Waits(Wait),
}

impl Placement<'_> {
    pub(crate) fn allows(&self, node: &Node) -> bool {
        match self {
            Placement::Anywhere | Placement::Preferably(_) => true,
            Placement::On(nodes, _) => nodes.iter().any(|other| other.id == node.id),
            Placement::Waits(_) => false,
        }
    }
}

/// Why a task waits for a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Wait {
    pub(crate) what: String,
    /// The ways out. Empty if the wait ends by itself.
    pub(crate) remedy: String,
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.remedy.as_str() {
            "" => f.write_str(&self.what),
            remedy => write!(f, "{}; {remedy}", self.what),
        }
    }
}

/// Where the copy of one volume is that a task needs.
pub(super) enum Home<'a> {
    At(&'a Node),
    /// The node does not have it any more.
    MissingOn(&'a Node),
    /// On the removed node with this host name.
    Stranded(&'a str),
    /// A task of this service is about to make it.
    Undecided(&'a Service),
}

/// Answers for one state. What needs all services or nodes is read once, when it is first needed.
pub(crate) struct Volumes<'a> {
    state: &'a State,
    users: OnceCell<Users<'a>>,
    conversions: OnceCell<Vec<Conversion>>,
    copies: OnceCell<BTreeMap<&'a str, Vec<&'a Node>>>,
    /// Owners that were placed since, by volume.
    placed: BTreeMap<String, Vec<Use<'a>>>,
    groups: Groups<'a>,
}

/// By volume.
#[derive(Default)]
struct Users<'a> {
    owners: BTreeMap<String, Vec<Use<'a>>>,
    /// Services with constraints that mount it.
    constrained: BTreeMap<DataId, Vec<&'a Service>>,
    /// The volumes that global services mount.
    on_every_node: BTreeSet<DataId>,
}

/// The constraints of a service.
pub(crate) struct Constraints(Vec<Constraint>);

impl Constraints {
    pub(crate) fn of(service: &Service) -> Constraints {
        Constraints::of_template(service.spec.task_template.as_ref())
    }

    pub(crate) fn of_template(template: Option<&docker::TaskSpec>) -> Constraints {
        let placement = template.into_iter().flat_map(|t| &t.placement);
        let texts = placement.flat_map(|placement| placement.constraints.iter().flatten());
        Constraints(texts.filter_map(|text| Constraint::parse(text).ok()).collect())
    }

    pub(crate) fn admit(&self, node: &Node) -> bool {
        self.0.iter().all(|constraint| constraint.admits(node))
    }
}

/// The nodes on which the data of such tasks may be placed, whether or not they are available now.
/// Devices and privileges only count if some node has them, since an operator may grant them later.
pub fn suitable_nodes<'a>(state: &'a State, template: &docker::TaskSpec) -> Vec<&'a Node> {
    let constraints = Constraints::of_template(Some(template));
    let privileges = Privileges::of(template).unwrap_or_default();
    let is_equipped = |node: &&Node| privileges.missing_on(node).is_none();
    let mut nodes = Vec::from_iter(state.nodes.values().filter(|node| constraints.admit(node)));
    if nodes.iter().any(is_equipped) {
        nodes.retain(is_equipped);
    }
    nodes
}

impl<'a> Volumes<'a> {
    pub(crate) fn of(state: &'a State) -> Volumes<'a> {
        Volumes {
            state,
            users: OnceCell::new(),
            conversions: OnceCell::new(),
            copies: OnceCell::new(),
            placed: BTreeMap::new(),
            groups: Groups::of(state),
        }
    }

    /// Notes that the task was given this node, so that others follow it.
    pub(crate) fn place(&mut self, task: &'a Task, node: &'a Node) {
        self.groups.place(task, node);
        let Some(service) = self.service_with_data(task) else { return };
        for name in mounts::own_volumes(self.state, service, task) {
            let used = Use { service, task, node: Some(node), made: node.has_volume(&name) };
            self.placed.entry(name).or_default().push(used);
        }
    }

    fn service_with_data(&self, task: &Task) -> Option<&'a Service> {
        let service = self.state.services.get(&task.service_id)?;
        may_have_data(service, &task.spec).then_some(service)
    }

    /// The nodes that the task's volumes and its placement group allow.
    pub(crate) fn placement(&self, task: &Task) -> Placement<'a> {
        let placement = self.groups.placement(self, task);
        let Some(favourite) = self.node_with_files(task) else { return placement };
        match placement {
            Placement::Preferably(nodes) if nodes.iter().all(|node| node.id != favourite.id) => {
                Placement::Preferably(nodes)
            }
            Placement::Anywhere | Placement::Preferably(_) => {
                Placement::Preferably(vec![favourite])
            }
            Placement::On(..) | Placement::Waits(_) => placement,
        }
    }

    /// The node with the task's kept files or its project. The task prefers it, but never waits for it.
    fn node_with_files(&self, task: &Task) -> Option<&'a Node> {
        let usable = |id: &str| self.state.nodes.get(id).filter(|node| takes_tasks(node));
        if let Some(node) = task.kept_files.as_ref().and_then(|kept| usable(&kept.node)) {
            return Some(node);
        }
        let service = self.state.services.get(&task.service_id)?;
        // Replicas are there to be spread, and the node may be the cause of a failure.
        if !service.is_single() || task.times.failing_since.is_some() {
            return None;
        }
        usable(&FilesInPlace::of(&service.spec.labels)?.node)
    }

    /// The nodes that the task's volumes allow.
    pub(crate) fn by_data(&self, task: &Task) -> Placement<'a> {
        for conversion in self.conversions.get_or_init(|| CONVERSIONS.values(self.state)) {
            if let Some(wait) = super::conversion::wait(self.state, conversion, task) {
                return Placement::Waits(wait);
            }
        }
        let placement = self.by_claims(task);
        if matches!(placement, Placement::On(..) | Placement::Waits(_)) {
            return placement;
        }
        if let Some(former) = formerly_kept(self.state, task) {
            return Placement::On(vec![former.node], vec![DataId::parse(former.path)]);
        }
        if let Some(node) = anonymous::home(self.state, task) {
            return Placement::On(vec![node], Vec::new());
        }
        placement
    }

    fn by_claims(&self, task: &Task) -> Placement<'a> {
        let Some(service) = self.service_with_data(task) else { return Placement::Anywhere };
        let mut located: Vec<(DataId, &Node)> = Vec::new();
        let mut unclaimed = Vec::new();
        let mut lost: Vec<(String, DataId)> = Vec::new();
        for (name, volume) in mounts::of_task(self.state, service, task) {
            let home = self.home(service, task, &name, volume);
            if let Some(Home::At(node) | Home::MissingOn(node)) = home
                && let Some(dispute) = self.compare(&name).dispute_of(node)
            {
                return Placement::Waits(dispute.wait);
            }
            match home {
                Some(Home::At(node)) if super::moves::is_switching(node, &name) => {
                    let what = format!("volume {name} is being moved");
                    return Placement::Waits(Wait { what, remedy: String::new() });
                }
                Some(Home::At(node))
                    if bugs::active(Bug::LeaveVolume) && node.status.state == NodeState::Down => {}
                Some(Home::At(node)) => located.push((name, node)),
                Some(Home::MissingOn(node)) => {
                    lost.push((
                        format!("was on {}, and is gone from there", node.hostname()),
                        name,
                    ));
                }
                Some(Home::Stranded(host)) => {
                    lost.push((format!("is on {host}, which was removed from the swarm"), name));
                }
                Some(Home::Undecided(owner)) => {
                    let what = format!("volume {name} has yet to be created by {}", owner.name());
                    return Placement::Waits(Wait { what, remedy: String::new() });
                }
                None => {
                    if let Some(wait) = self.left_behind(service, &name) {
                        return Placement::Waits(wait);
                    }
                    if volume.is_owned_by(service) {
                        unclaimed.push(name);
                    }
                }
            }
        }
        if let Some((fate, name)) = lost.first() {
            let what = format!("volume {name} {fate}");
            let names: Vec<DataId> = lost.iter().map(|(_, name)| name.clone()).collect();
            let back = self.after_loss(None, &names);
            return Placement::Waits(self.wait_for(what, &back, &names, &[]));
        }
        let Some((first, node)) = located.first() else {
            return self.first_placement(service, unclaimed);
        };
        match located.iter().find(|(_, other)| other.id != node.id) {
            None => {
                Placement::On(vec![node], located.iter().map(|(name, _)| name.clone()).collect())
            }
            Some((second, other)) => {
                let (one, two) = (node.hostname(), other.hostname());
                let what = format!("volume {first} is on {one}, and volume {second} on {two}");
                let remedy = match [node, other].map(|node| node.status.state == NodeState::Ready) {
                    [true, true] => format!(
                        "bring them together: `shoal volume move {second} {}`",
                        selector(self.state, node)
                    ),
                    [is_first_up, _] => {
                        let (name, away) =
                            if is_first_up { (second, *other) } else { (first, *node) };
                        let names = std::slice::from_ref(name);
                        let back = self.after_loss(Some(away), names);
                        return Placement::Waits(self.wait_for(what, &back, names, &[away]));
                    }
                };
                Placement::Waits(Wait { what, remedy })
            }
        }
    }

    /// A wait if the service has used copies of the volume, and its constraints exclude them all.
    fn left_behind(&self, service: &Service, volume: &DataId) -> Option<Wait> {
        let constraints = Constraints::of(service);
        if constraints.0.is_empty()
            || self.copies(volume).iter().any(|node| constraints.admit(node))
        {
            return None;
        }
        super::dangers::wait(self.state, service, volume)
    }

    /// Why the task cannot have a node because of its volumes. `None` if they are not the reason.
    pub(crate) fn wait(&self, task: &Task) -> Option<Wait> {
        let (nodes, volumes) = match self.placement(task) {
            Placement::Anywhere | Placement::Preferably(_) => return None,
            Placement::Waits(wait) => return Some(wait),
            Placement::On(nodes, volumes) => (nodes, volumes),
        };
        let (filters, unused) = (Filters::of(self.state, task), Load::default());
        let refusals = nodes.iter().map(|node| {
            let load = self.state.load(&node.id).unwrap_or(&unused);
            let of_service = || {
                let mut spread = self.state.spread(&task.service_id.as_str().into());
                spread.find(|(id, _)| id.as_str() == node.id).map_or(0, |(_, tasks)| tasks.into())
            };
            let refusal = filters.refusal(node, load, of_service)?;
            Some((*node, refusal, filters.describe(refusal, task, node, load)))
        });
        let (node, refusal, why) = refusals.collect::<Option<Vec<_>>>()?.into_iter().next()?;
        let host = node.hostname();
        let what = format!("{} on {host}, which cannot take the task: {why}", subject(&volumes));
        let back = match refusal {
            Refusal::NotReady if node.status.state != NodeState::Ready => {
                self.after_loss(Some(node), &volumes)
            }
            Refusal::NotReady if node.availability != Availability::Active => {
                let node = selector(self.state, node);
                format!(
                    "let the node accept tasks: `shoal node update --availability active {node}`"
                )
            }
            Refusal::MaxReplicas if !volumes.is_empty() => {
                let service = self.state.services.get(&task.service_id)?.name();
                let remedy = format!(
                    "lift the limit: `shoal service update --replicas-max-per-node 0 {service}`"
                );
                return Some(Wait { what, remedy });
            }
            _ => match volumes
                .first()
                .filter(|_| volumes.iter().all(|data| data.abilities().can_be_copied))
            {
                // The node works and has the data, so recovering from another copy would only lose writes.
                Some(volume) => {
                    let remedy = format!(
                        "move the volume to a node that can: `shoal volume move {volume} NODE`, or \
                         change the service or {host}, or start without the data: \
                         `shoal volume start-empty {}`",
                        volumes.join(" ")
                    );
                    return Some(Wait { what, remedy });
                }
                None => format!("change the service or {host} so that the node can run the task"),
            },
        };
        Some(self.wait_for(what, &back, &volumes, &nodes))
    }

    /// Why its volumes do not let the task run on each of the nodes. `None` for those they allow.
    pub(crate) fn refusals(&self, task: &Task) -> impl Fn(&Node) -> Option<String> + use<'a> {
        let placement = self.placement(task);
        move |node| match &placement {
            Placement::On(nodes, volumes) if nodes.iter().all(|other| other.id != node.id) => {
                let hosts: Vec<&str> = nodes.iter().map(|node| node.hostname()).collect();
                Some(format!("{} on {}", subject(volumes), list(&hosts)))
            }
            Placement::Waits(wait) => Some(wait.what.clone()),
            _ => None,
        }
    }

    /// The volumes of a placed task whose current copy is on another node, with that node.
    pub(crate) fn elsewhere(&self, task: &Task) -> Vec<(DataId, &'a Node)> {
        let Some(service) = self.state.services.get(&task.service_id) else { return Vec::new() };
        let volumes = mounts::of_task(self.state, service, task).into_iter();
        let elsewhere = volumes.filter_map(|(name, volume)| {
            // Its own claim would hide those of the others.
            let claims = claims::current(self.state, &name).into_iter();
            let mut others = claims.filter(|(claim, _)| claim.service != service.name());
            let node = others.find_map(|(claim, node)| {
                let is_other = |node: &&Node| Some(&node.id) != task.node_id.as_ref();
                let node = node.filter(is_other)?;
                let is_apart = !name.abilities().has_cluster_wide_name
                    && !Constraints::of(service).admit(node)
                    || volume.writable && self.are_apart(service, &claim.service, Some(node));
                (has_owner(self.state, &claim.service, &name) && !is_apart).then_some(node)
            })?;
            Some((name, node))
        });
        elsewhere.collect()
    }

    /// The ways to get the data back. `away` is the node that still has it.
    fn after_loss(&self, away: Option<&Node>, volumes: &[DataId]) -> String {
        let start = away.map(|node| format!("start {}, or ", node.hostname())).unwrap_or_default();
        // Host paths sort first, and a volume's copies offer more.
        let (named, paths): (Vec<&DataId>, Vec<&DataId>) =
            volumes.iter().partition(|data| data.abilities().can_be_copied);
        let mut all = named.into_iter().chain(paths);
        let recovery = all.find_map(|data| crate::copies::advice(self.state, data));
        match recovery {
            Some(ways) => format!("{ways}, or {start}{}", restore(volumes)),
            None => format!("{start}{}", restore(volumes)),
        }
    }

    fn wait_for(&self, what: String, back: &str, volumes: &[DataId], without: &[&Node]) -> Wait {
        let names = Vec::from_iter(volumes.iter().map(DataId::to_string));
        if let Some(remedy) = crate::copies::during_takeover(self.state, &names) {
            return Wait { what, remedy };
        }
        if let Some(path) = volumes.iter().find(|data| !data.abilities().can_be_copied) {
            let remedy = format!(
                "{back}, or copy the path to another node and continue there: `shoal volume use {} NODE`",
                path.quoted()
            );
            return Wait { what, remedy };
        }
        if volumes.is_empty() {
            let remedy = format!("{back}, or start empty with the service label {ANONYMOUS}=renew");
            return Wait { what, remedy };
        }
        let first = volumes.first().map_or("", DataId::as_str);
        let all = volumes.join(" ");
        let copies = self.copies(first).iter().filter(|n| without.iter().all(|w| w.id != n.id));
        let copies: Vec<&str> = copies.map(|node| node.hostname()).collect();
        let older = match copies.is_empty() {
            true => String::new(),
            false => format!(" (old ones are on {})", list(&copies)),
        };
        let remedy = format!(
            "{back}, or choose another copy{older}: `shoal volume use {first} NODE`, or start \
             without the data: `shoal volume start-empty {all}`"
        );
        Wait { what, remedy }
    }

    /// Where the task's copy of one volume is. `None` if any will do.
    pub(super) fn home(
        &self,
        service: &Service,
        task: &Task,
        name: &str,
        volume: Mounted,
    ) -> Option<Home<'a>> {
        let state = self.state;
        let owns = volume.is_owned_by(service);
        let mut claims = claims::current(state, name);
        claims.retain(|(claim, node)| node.is_none_or(|node| !has_lapsed(state, claim, node)));
        let of_claim = |&(claim, node): &claims::Claim<'a>| match node {
            Some(node) if is_missing(claim, node) => Home::MissingOn(node),
            Some(node) => Home::At(node),
            None => Home::Stranded(&claim.removed_node),
        };
        let is_alone = owns || service.is_single();
        let claimant = service.claimant();
        if let Some(own) = claims.iter().find(|(c, _)| is_alone && c.service == claimant) {
            return Some(of_claim(own));
        }
        // These have no claim yet, or tell of a volume that is still to be made.
        let owners = self.users().owners.get(name).into_iter().flatten();
        let mut uses: Vec<&Use<'a>> =
            self.placed.get(name).into_iter().flatten().chain(owners).collect();
        uses.retain(|used| {
            used.task.id != task.id && claims.iter().all(|(c, _)| c.service != used.service.name())
        });
        if let Some(own) = uses.iter().find(|used| used.made && used.service.id == service.id) {
            return own.node.map(Home::At);
        }
        let constraints = Constraints::of(service);
        let abilities = DataId::parse(name).abilities();
        let is_shared = |owner: &str, node: Option<&Node>| {
            if !abilities.has_cluster_wide_name {
                // Unrelated services often use one path, such as /data, on different hosts.
                node.is_none_or(|node| constraints.admit(node))
            } else {
                !(volume.writable && self.are_apart(service, owner, node))
            }
        };
        claims.retain(|(claim, node)| {
            (is_alone || has_owner(state, &claim.service, name)) && is_shared(&claim.service, *node)
        });
        let suits = |node: Option<&Node>| node.is_some_and(|node| constraints.admit(node));
        let exists = |owner: &str| state.service_named(owner).is_some();
        let best =
            claims.iter().min_by_key(|(claim, node)| (!suits(*node), !exists(&claim.service)));
        if let Some(claim) = best {
            return Some(of_claim(claim));
        }
        uses.retain(|used| is_shared(used.service.name(), used.node));
        if let Some(made) = uses.iter().find(|used| used.made) {
            return made.node.map(Home::At);
        }
        if owns {
            // It goes along at once, but does not wait for another owner that cannot start.
            let going_on = uses.iter().filter(|used| used.task.status.state != TaskState::Rejected);
            return going_on.filter_map(|used| used.node).next().map(Home::At);
        }
        // The volume may turn out to be on a server, and then the tasks are spread.
        uses.first().map(|used| Home::Undecided(used.service))
    }

    /// Whether the constraints of two services keep them on different nodes. Then each has a volume
    /// of its own, as the members of a database cluster that are pinned to their hosts.
    fn are_apart(&self, service: &Service, other: &str, node: Option<&Node>) -> bool {
        let Some(other) = self.state.service_named(other) else { return false };
        let (own, others) = (Constraints::of(service), Constraints::of(other));
        other.id != service.id
            && !own.0.is_empty()
            && !others.0.is_empty()
            && node.is_none_or(|node| !own.admit(node))
            && !self.state.nodes.values().any(|node| own.admit(node) && others.admit(node))
    }

    /// For volumes without a claim. A copy that exists was put there for the task, unless the
    /// constraints rule its node out. Among several, only an operator can tell.
    fn first_placement(&self, service: &Service, mut volumes: Vec<DataId>) -> Placement<'a> {
        let planned = label(&service.spec, FIRST_NODE).filter(|_| !volumes.is_empty());
        let planned = planned.and_then(|id| self.state.nodes.get(id));
        // A global service has made these copies, and none of them is better than another.
        volumes.retain(|name| {
            self.copies(name).len() < 2 || !self.users().on_every_node.contains(name)
        });
        let constraints = Constraints::of(service);
        let mut holders: BTreeMap<&str, (usize, &Node)> = BTreeMap::new();
        for node in volumes.iter().flat_map(|name| self.copies(name)) {
            if constraints.admit(node) {
                holders.entry(&node.id).or_insert((0, node)).0 += 1;
            }
        }
        let (compared, mut dispute) =
            (Vec::from_iter(volumes.iter().map(|name| self.compare(name))), None);
        holders.retain(|_, (_, node)| {
            let found = compared.iter().find_map(|copies| copies.dispute_of(node));
            let is_sound = found.is_none();
            dispute = dispute.take().or(found);
            is_sound
        });
        if let Some(dispute) = dispute.filter(|_| holders.is_empty()) {
            return Placement::Waits(dispute.wait);
        }
        for name in &volumes {
            let with_copy = holders.values().filter(|(_, node)| node.has_volume(name));
            let hosts: Vec<&str> = with_copy.map(|(_, node)| node.hostname()).collect();
            if hosts.len() > 1 {
                let hosts = list(&hosts);
                let what =
                    format!("volume {name} has copies on {hosts}, and none is known as current");
                let remedy = format!(
                    "choose one: `shoal volume use {name} NODE`; `shoal volume ls --cluster` shows \
                     when each was written"
                );
                return Placement::Waits(Wait { what, remedy });
            }
        }
        if let Some(most) = holders.values().map(|(copies, _)| *copies).max() {
            let nodes = holders.into_values().filter(|(copies, _)| *copies == most);
            let nodes: Vec<&Node> = nodes.map(|(_, node)| node).collect();
            let held = volumes.into_iter().filter(|name| nodes[0].has_volume(name)).collect();
            return Placement::On(nodes, held);
        }
        if let Some(node) = planned {
            return Placement::Preferably(vec![node]);
        }
        let users = volumes.iter().filter_map(|name| self.users().constrained.get(name)).flatten();
        let others = users.filter(|other| other.id != service.id);
        let others: Vec<Constraints> = others.map(|other| Constraints::of(other)).collect();
        if others.is_empty() {
            return Placement::Anywhere;
        }
        let suits_all = |node: &&Node| others.iter().all(|other| other.admit(node));
        Placement::Preferably(self.state.nodes.values().filter(suits_all).collect())
    }

    /// The claims on a volume, with its copies.
    pub(crate) fn compare(&self, volume: &str) -> Copies<'a> {
        Copies::on(self.state, volume, self.copies(volume).to_vec())
    }

    /// The nodes that have a volume of this name.
    pub(crate) fn copies(&self, volume: &str) -> &[&'a Node] {
        let by_name = self.copies.get_or_init(|| {
            let mut by_name: BTreeMap<&str, Vec<&Node>> = BTreeMap::new();
            for node in self.state.nodes.values() {
                let names = node.description.iter().flat_map(|description| &description.volumes);
                for name in names.filter(|name| node.has_volume(name)) {
                    by_name.entry(name).or_default().push(node);
                }
            }
            by_name
        });
        by_name.get(volume).map_or(&[], Vec::as_slice)
    }

    fn users(&self) -> &Users<'a> {
        self.users.get_or_init(|| {
            let mut users = Users::default();
            for service in self.state.services.values() {
                users.on_every_node.extend(mounts::on_every_node(service));
                for (name, used) in claims::uses(self.state, service) {
                    users.owners.entry(name).or_default().push(used);
                }
                for name in mounts::of_service(service).into_keys() {
                    if !Constraints::of(service).0.is_empty() {
                        users.constrained.entry(name).or_default().push(service);
                    }
                }
            }
            users
        })
    }
}

/// `volume a is`, `volumes a, b are`.
fn subject(volumes: &[DataId]) -> String {
    match volumes {
        [] => "its anonymous volumes are".to_owned(),
        [DataId::HostPath(one)] => format!("the path {one} is"),
        [one] => format!("volume {one} is"),
        _ => {
            format!("volumes {} are", list(&volumes.iter().map(DataId::as_str).collect::<Vec<_>>()))
        }
    }
}

/// The way out if the volumes' disk is lost.
fn restore(volumes: &[DataId]) -> String {
    if volumes.iter().all(|data| !data.abilities().can_be_copied) {
        return "restore the data from your own backup".to_owned();
    }
    let commands = volumes.iter().filter(|data| data.abilities().can_be_copied).map(|name| {
        format!("`shoal volume restore --node NODE -i FILE {name} && shoal volume use {name} NODE`")
    });
    format!("restore a backup: {}", Vec::from_iter(commands).join(" and "))
}
