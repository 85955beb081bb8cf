//! Rotation of the root: users' requests, and the leader's loop with [`shoal_decisions::Renewals`].
use super::authority::roots;
use crate::{
    event::Event,
    log::Author,
    manager::{ATTEMPTS, Refusal, Waiter},
    node::Down,
    stats::Count,
    time::{MS, Ns, SEC, ns},
    world::World,
};
use shoal_decisions::{
    Renewals, RootChange, RootChangeRequest, all_renewed, complete_rotation, plan_root,
};
use shoal_model::{Change, Cluster, JoinTokens, Object, RootRotation, State};
use std::mem;

/// Pauses of the loop (`control/manager/leader/src/leader/rotation.rs`).
const DEBOUNCE: Ns = 50 * MS;
const RETRY: Ns = SEC;

/// State of a leader's rotation loop.
#[derive(Default)]
pub(crate) struct Rotation {
    renewals: Renewals,
    /// Whether a check is scheduled soon, and the number of the last scheduled one.
    soon: bool,
    look: u64,
}

/// The cluster with a request for another root, or for the present one, which cancels a rotation.
pub(crate) fn rotated(present: &Cluster, back: bool, id: &str) -> Result<Cluster, Refusal> {
    let mut cluster = present.clone();
    let ca = cluster.spec.ca_config.get_or_insert_default();
    let forced = ca.force_rotate.unwrap_or(0);
    let request = match back {
        true => RootChangeRequest {
            certificate: Some(&present.root_certificate),
            key: true,
            force: forced,
        },
        false => RootChangeRequest { certificate: None, key: false, force: forced + 1 },
    };
    ca.force_rotate = Some(request.force);
    match plan_root(present, request).map_err(|_| Refusal::Other)?.change {
        RootChange::Generate => {
            let digest = format!("root-{id}");
            cluster.root_rotation = Some(RootRotation {
                certificate: digest.clone(),
                key: "key".to_owned(),
                cross_signed: format!("{digest} by {}", present.root_certificate),
                digest,
            });
        }
        RootChange::Adopt => cluster.root_rotation = None,
        _ => return Err(Refusal::Other),
    }
    Ok(cluster)
}

/// The cluster after the rotation, if all nodes have renewed.
fn over(state: &State) -> Option<Cluster> {
    let cluster = state.cluster.as_ref().filter(|_| all_renewed(state))?;
    complete_rotation(cluster, JoinTokens { worker: String::new(), manager: String::new() })
}

impl World {
    /// Schedules a check after a change, or at the start of a term.
    pub(crate) fn rotation_may_go_on(&mut self, m: usize) {
        let cluster = self.peers[m].state.cluster.as_ref();
        if self.identities.is_none() || cluster.is_none_or(|c| c.root_rotation.is_none()) {
            return;
        }
        let Some(leadership) = &mut self.leaderships[m] else { return };
        if !mem::replace(&mut leadership.rotation.soon, true) {
            self.schedule_rotation_check(m, DEBOUNCE);
        }
    }

    fn schedule_rotation_check(&mut self, m: usize, delay: Ns) {
        let Some(leadership) = &mut self.leaderships[m] else { return };
        leadership.rotation.look += 1;
        let event =
            Event::CheckRotation { m, leadership: leadership.id, look: leadership.rotation.look };
        self.after(delay, event);
    }

    pub(crate) fn check_rotation(&mut self, m: usize, id: u64, look: u64) {
        let now = self.uptime();
        let Some(leadership) = self.leaderships[m].as_mut().filter(|l| l.id == id) else { return };
        if leadership.rotation.look != look {
            return;
        }
        leadership.rotation.soon = false;
        let state = &self.peers[m].state;
        let step = leadership.rotation.renewals.step(state, now);
        let rotation = state.cluster.as_ref().and_then(|c| c.root_rotation.as_ref());
        let root = rotation.map(|r| r.digest.clone()).unwrap_or_default();
        // Nodes without a session are asked in a later check.
        let connections: Vec<u64> =
            step.notify.iter().filter_map(|node| leadership.sessions.get(node).copied()).collect();
        for conn in connections {
            self.send_down(conn, Down::Renew(root.clone()));
        }
        if let Some(due) = step.due {
            self.schedule_rotation_check(m, ns(due.since(now)) + DEBOUNCE);
        }
        if step.finish {
            self.finish_rotation(m, 1);
        }
    }

    fn finish_rotation(&mut self, m: usize, attempt: u32) {
        if let Some(cluster) = over(&self.peers[m].state) {
            let change = Change::Put(Object::Cluster(Box::new(cluster)));
            self.propose(m, Author::Manager, vec![change], Waiter::Rotation { attempt });
        }
    }

    pub(crate) fn rotation_answered(&mut self, m: usize, attempt: u32, good: bool) {
        if good {
            self.stats.add(Count::RotationsEnded);
        } else if attempt < ATTEMPTS {
            self.finish_rotation(m, attempt + 1);
        } else {
            self.schedule_rotation_check(m, RETRY);
        }
    }

    /// Sends the trusted roots to a node, if it does not have them.
    pub(crate) fn send_roots(&mut self, m: usize, id: u64) {
        if self.identities.is_none() {
            return;
        }
        let Some(cluster) = &self.peers[m].state.cluster else { return };
        let (_, trust) = roots(cluster);
        let Some(conn) = self.conns.get_mut(&id) else { return };
        if conn.roots.as_ref() != Some(&trust) {
            conn.roots = Some(trust.clone());
            self.send_down(id, Down::Trust(trust));
        }
    }

    pub(crate) fn send_role(&mut self, m: usize, id: u64) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let node = &self.agents[conn.agent].node_id;
        let role = self.peers[m].state.nodes.get(node).map(|node| node.role);
        if !self.config.roles || self.identities.is_none() || conn.role == role {
            return;
        }
        conn.role = role;
        if let Some(role) = role {
            self.send_down(id, Down::Role(role));
        }
    }
}
