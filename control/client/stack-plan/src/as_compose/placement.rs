//! Services that assume one host: by Docker's socket, the host's network, devices, or the network
//! of another service.

use super::Member;
use crate::{Messages, PlanError, Spec as _};
use shoal_labels::{PLACEMENT_GROUP, PLACEMENT_HOME};
use shoal_model::{Mode, NodeAbilities, NodeNetwork, Privileges, SharedNetwork, attachments};

/// The group of a stack that runs on one node as a whole. No service can have this name.
const WHOLE_STACK: &str = "@stack";

/// `nodes` is `None` if the managers know no placement groups.
pub(super) fn apply(
    members: &mut [Member<'_>],
    nodes: Option<&[NodeAbilities]>,
    messages: &mut Messages,
) -> Result<(), PlanError> {
    for member in &*members {
        member.check_shared_network(nodes, messages)?;
        nodes.into_iter().for_each(|nodes| member.explain_privileges(nodes, messages));
    }
    let nodes = nodes.filter(|_| members.iter().all(|member| !member.intent.is_for_cluster));
    let deployed = Vec::from_iter(members.iter().filter_map(|member| member.deployed));
    // The data of a stack that has run on several nodes may be on several nodes.
    let may_gather = deployed.is_empty()
        || deployed.iter().any(|spec| spec.label(PLACEMENT_GROUP) == Some(WHOLE_STACK));
    let reason = members.iter().find_map(Member::need_for_one_host);
    let reason = reason.filter(|_| may_gather && nodes.is_some());
    let is_grouped =
        |member: &Member<'_>| reason.is_some() || member.spec.label(PLACEMENT_GROUP).is_some();
    let grouped = Vec::from_iter(members.iter().filter(|member| is_grouped(member)));
    let home = nodes.and_then(|nodes| home(&grouped, nodes));
    for member in members.iter_mut().filter(|member| is_grouped(member)) {
        if reason.is_some() {
            member.spec.set_label(PLACEMENT_GROUP, WHOLE_STACK);
        }
        if let Some(home) = home {
            member.spec.set_label(PLACEMENT_HOME, home);
        }
    }
    match reason {
        Some(reason) => messages.notes.push(format!(
            "Keeping all services on one node, because {reason}: on {}, unless their data is \
             elsewhere. A `deploy.placement` in the file turns this off",
            home.unwrap_or("any node")
        )),
        None => members.iter().for_each(|member| member.warn_of_several_hosts(messages)),
    }
    members.iter().for_each(|member| member.explain_socket(messages));
    Ok(())
}

/// The node of the last deployment, or else the one that this command talks to, as with Compose.
fn home<'a>(grouped: &[&Member<'_>], nodes: &'a [NodeAbilities]) -> Option<&'a str> {
    let earlier = grouped.iter().find_map(|it| it.deployed?.label(PLACEMENT_HOME));
    let best = nodes.iter().max_by_key(|node| {
        let has_devices = grouped.iter().all(|member| member.lacks_on(node).is_empty());
        (Some(node.hostname.as_str()) == earlier, has_devices, node.takes_tasks, node.is_local)
    });
    best.map(|node| node.hostname.as_str())
}

impl Member<'_> {
    fn check_shared_network(
        &self,
        nodes: Option<&[NodeAbilities]>,
        messages: &mut Messages,
    ) -> Result<(), PlanError> {
        let Some(SharedNetwork { owner, .. }) = SharedNetwork::of_service(self.spec) else {
            return Ok(());
        };
        if nodes.is_none() {
            return Err(PlanError::SharedNetwork {
                service: self.name.clone(),
                owner: owner.to_owned(),
            });
        }
        messages
            .notes
            .push(format!("{}: runs in the network of {owner}, on the same node", self.name));
        Ok(())
    }

    fn is_on_host_network(&self) -> bool {
        NodeNetwork::exclusive(attachments(self.spec)) == Some(NodeNetwork::Host)
    }

    fn need_for_one_host(&self) -> Option<String> {
        if self.intent.mounts_socket {
            Some(format!("{} mounts Docker's socket", self.short))
        } else if self.is_on_host_network() {
            Some(format!("{} uses the host's network", self.short))
        } else {
            self.privileges().host_pid.then(|| format!("{} sees the host's processes", self.short))
        }
    }

    fn warn_of_several_hosts(&self, messages: &mut Messages) {
        let placement = self.spec.task_template.iter().flat_map(|it| &it.placement);
        let is_placed = Mode::of(self.spec).is_global()
            || self.spec.label(PLACEMENT_GROUP).is_some()
            || placement.flat_map(|it| &it.constraints).any(|all| !all.is_empty());
        if let Some(reason) = self.need_for_one_host().filter(|_| !is_placed) {
            messages.warnings.push(format!(
                "{reason}, but may run on any node, and finds only that node's containers \
                 there. To keep services on one node, give each `deploy.labels: \
                 {{{PLACEMENT_GROUP}: main, {PLACEMENT_HOME}: NODE}}`"
            ));
        }
    }

    fn explain_socket(&self, messages: &mut Messages) {
        if !self.intent.mounts_socket || self.intent.is_for_cluster {
            return;
        }
        messages.notes.push(format!(
            "{}: the socket shows the containers of its node, with Swarm's names and labels instead \
             of Compose's. On a manager it controls the whole cluster",
            self.name
        ));
        let image = self.spec.image();
        if image.rsplit('/').next().is_some_and(|name| name.starts_with("traefik")) {
            messages.notes.push(
                "  Shoal's own proxy reads Traefik's labels on all nodes: `shoal http enable`"
                    .to_owned(),
            );
        }
    }

    fn explain_privileges(&self, nodes: &[NodeAbilities], messages: &mut Messages) {
        let nearest = nodes.iter().min_by_key(|node| (self.lacks_on(node).len(), !node.is_local));
        let Some(node) = nearest else { return };
        let lacking = self.lacks_on(node);
        if !lacking.is_empty() {
            messages.warnings.push(format!(
                "{} cannot start until a node has and allows {}. On {} or another node, \
                 add \"allow-tasks\": {lacking:?} to /etc/shoal/daemon.json, and run `systemctl \
                 restart shoal`",
                self.name,
                lacking.join(", "),
                node.hostname
            ));
        }
    }

    /// The manager rejects labels that cannot be read.
    fn privileges(&self) -> Privileges {
        self.spec.task_template.as_ref().and_then(|it| Privileges::of(it).ok()).unwrap_or_default()
    }

    /// Everything that the node would have to grant.
    fn lacks_on(&self, node: &NodeAbilities) -> Vec<String> {
        let privileges = self.privileges();
        let mut grants = node.grants.clone();
        // GPUs come last, and no grant of that name satisfies them.
        while let Some(need) = privileges.missing(&grants)
            && grants.last().is_none_or(|last| last != need)
        {
            grants.push(need.to_owned());
        }
        grants.split_off(node.grants.len())
    }
}
