//! The volumes that labels want copied, and the nodes that suit them.
use super::{live_pairs, policy::safest};
use crate::{
    protection::{self, Kind},
    volumes::{
        current_claims, host_paths,
        sharing::{Sharing, is_same},
    },
};
use shoal_model::{
    DataFormat, Node, RecordError, Role, Service, State,
    bugs::{self, Bug},
    data::DataId,
    protection::PROTECTIONS,
    standby::{Pair, Policy},
};

/// Most pairs of a cluster. The leader calls their nodes each second.
const MAX_PAIRS: usize = 256;

/// Volumes that are copied as of one moment.
pub(super) struct Group<'a> {
    /// Name of a service whose labels ask for it, or did so until it was removed.
    pub(super) name: String,
    /// The services that have to follow the volumes.
    pub(super) services: Vec<&'a Service>,
    pub(super) volumes: Vec<String>,
    /// `None` if it was removed.
    pub(super) writer: Option<&'a Node>,
    pub(super) policy: Policy,
}

pub(super) fn groups(state: &State) -> Vec<Group<'_>> {
    let mut wanted = by_labels(state);
    wanted.extend(by_records(state));
    if wanted.is_empty() {
        return wanted;
    }
    let sharing = Sharing::of(state);
    let pairs = live_pairs(state);
    let mut all: Vec<Group<'_>> = Vec::new();
    for mut group in wanted {
        if all.iter().any(|other| other.overlaps(group.writer, &group.volumes)) {
            continue;
        }
        if !bugs::active(Bug::CopyOneService) {
            group.complete(state, &sharing, &pairs);
        }
        // A pair's unused volumes may have joined groups that were separate so far.
        all.retain(|other| !other.overlaps(group.writer, &group.volumes));
        all.push(group);
    }
    all
}

fn by_labels(state: &State) -> Vec<Group<'_>> {
    let mut all = Vec::new();
    for service in state.services.values() {
        let Some(policy) = state.service_config(&service.id).standby else { continue };
        for slot in protection::claimed_by_slot(state, service) {
            let Some(&(_, writer)) = slot.first() else { continue };
            let here = slot.into_iter().filter(|(_, node)| is_same(*node, writer));
            let volumes = here.map(|(name, _)| name).collect();
            let name = service.name().to_owned();
            all.push(Group { name, services: vec![service], volumes, writer, policy });
        }
    }
    all
}

/// A volume keeps its standby between `stack rm` and the next deployment.
fn by_records(state: &State) -> Vec<Group<'_>> {
    let groups = PROTECTIONS.values(state).into_iter().filter_map(|record| {
        let policy = Policy::parse(&record.labels).ok()??;
        let claims = current_claims(state, &record.volume).into_iter();
        let (_, writer) = claims.min_by_key(|(claim, _)| claim.service != record.service)?;
        can_be_copied(writer, &record.volume).then(|| Group {
            name: record.service,
            services: Vec::new(),
            volumes: vec![record.volume.into()],
            writer,
            policy: Policy { takeover: None, ..policy },
        })
    });
    groups.collect()
}

fn can_be_copied(writer: Option<&Node>, volume: &str) -> bool {
    DataId::parse(volume).abilities().can_be_copied
        && writer.is_none_or(|node| node.has_volume(volume))
}

impl<'a> Group<'a> {
    pub(super) fn is_of(&self, state: &State, pair: &Pair) -> bool {
        let writer = state.nodes.get(&pair.writer).map(|node| &node.id);
        pair.volumes == self.volumes && writer == self.writer.map(|node| &node.id)
    }

    fn overlaps(&self, writer: Option<&Node>, volumes: &[String]) -> bool {
        is_same(self.writer, writer) && volumes.iter().any(|name| self.volumes.contains(name))
    }

    /// Adds all that has to move with the volumes. Volumes also stay in their pair while no service
    /// links them, as during a deployment, because a pair with other volumes starts from nothing.
    fn complete(&mut self, state: &'a State, sharing: &Sharing<'a>, pairs: &[Pair]) {
        loop {
            let own =
                pairs.iter().filter(|it| self.overlaps(state.nodes.get(&it.writer), &it.volumes));
            let paired = own.flat_map(|it| &it.volumes).filter(|it| can_be_copied(self.writer, it));
            let together =
                sharing.together(self.writer, paired.chain(&self.volumes).cloned().collect());
            self.services = together.services.into_values().collect();
            if together.volumes.len() <= self.volumes.len() {
                break;
            }
            self.volumes = together.volumes.into_iter().collect();
        }
        let policies =
            self.services.iter().filter_map(|service| state.service_config(&service.id).standby);
        self.policy = policies.reduce(safest).unwrap_or(self.policy);
    }

    /// The services that ask for the standby.
    pub(super) fn labelled(&self) -> impl Iterator<Item = &'a Service> {
        self.services.iter().copied().filter(|service| Kind::Standby.is_on(&service.spec))
    }

    /// Checks that the labelled services could run on this node after a takeover.
    pub(super) fn check_standby(&self, state: &State, node: &Node) -> Result<(), String> {
        self.labelled().try_for_each(|it| protection::check_host(state, it, &self.volumes, node))
    }

    /// The same for all services. A node that suits only the labelled ones is still better than none.
    pub(super) fn check_all(&self, state: &State, node: &Node) -> Result<(), String> {
        self.services
            .iter()
            .try_for_each(|it| protection::check_host(state, it, &self.volumes, node))
    }

    /// Names a service that no takeover can move.
    pub(super) fn tied_to_host(&self) -> Option<String> {
        self.services.iter().find_map(|service| {
            let kept = host_paths::kept(service, service.spec.task_template.as_ref()?).pop()?;
            Some(format!("{} stays with the host path {}", service.name(), kept.path))
        })
    }

    pub(super) fn best_standby(
        &self,
        state: &'a State,
        pairs: &[Pair],
    ) -> Result<&'a Node, String> {
        let writer = self.writer.ok_or("its node was removed")?;
        if self.services.is_empty() {
            // The removed service's constraints may have kept its data from some nodes.
            return Err("no service uses it".to_owned());
        }
        if state.format() == DataFormat::V6 {
            return Err(RecordError::EarlierFormat("it".to_owned()).to_string());
        }
        if pairs.iter().filter(|pair| !super::is_done(pair)).count() >= MAX_PAIRS {
            return Err(format!("the cluster has {MAX_PAIRS} standby copies already"));
        }
        let others = state.nodes.values().filter(|node| node.id != writer.id);
        let best = others.min_by_key(|node| {
            let kept = pairs.iter().filter(|pair| pair.standby == node.id).count();
            let strands_some = self.check_all(state, node).is_err();
            (
                self.check_standby(state, node).is_err(),
                strands_some,
                is_indispensable(state, &node.id),
                kept,
            )
        });
        let best = best.ok_or("there is no other node")?;
        self.check_standby(state, best).map(|()| best)
    }
}

/// Whether the managers have no quorum without this node. Nobody could replace such a writer, and the
/// loss of such a standby would leave nobody to grant a lease.
pub(super) fn is_indispensable(state: &State, node: &str) -> bool {
    state.nodes.get(node).is_some_and(|node| node.role == Role::Manager)
        && state.managers().count() < 3
}

/// The same for now, while other managers are down.
pub(super) fn is_needed_now(state: &State, node: &str) -> bool {
    let others = state.managers().filter(|other| other.id != node && other.is_alive()).count();
    is_indispensable(state, node)
        || state.managers().any(|one| one.id == node) && others <= state.managers().count() / 2
}
