//! The frontends of a service: the ways in which callers reach it, and the names that lead there.
use crate::{
    NetAddresses, ServiceOptions, TableService, cluster_attachments, docker::ServiceSpec,
    host_mode_ports, publishes_ports, uses_vip,
};
use shoal_labels::{FrontendKind, GROUP, HTTP_PORTS, SECOND_NAME, asks_for_route};

/// Whether a service has such a frontend itself. A canary or a group's member also serves at the
/// frontends of others.
pub fn has_frontend(spec: &ServiceSpec, kind: FrontendKind) -> bool {
    let mut labels = spec.labels.iter().flatten().map(|(name, _)| name.as_str());
    match kind {
        FrontendKind::Vip => cluster_attachments(spec) > 0 && uses_vip(spec),
        FrontendKind::SecondName => labels.any(|name| name == SECOND_NAME),
        FrontendKind::TaskAddress => cluster_attachments(spec) > 0,
        FrontendKind::PublishedPort => publishes_ports(spec),
        FrontendKind::HostPort => !host_mode_ports(spec).is_empty(),
        FrontendKind::MeshPort => labels.any(|name| name == HTTP_PORTS),
        FrontendKind::Route => {
            labels.any(|name| asks_for_route(name) || name.starts_with("traefik.tcp."))
        }
    }
}

/// A DNS name that a label gives a service, beside its own name and aliases.
#[derive(Clone, Copy, Debug)]
pub struct AddedName<'a> {
    /// The label.
    pub label: &'static str,
    /// The name.
    pub name: &'a str,
    /// The frontend to which it leads.
    pub kind: FrontendKind,
}

impl ServiceOptions {
    /// The names that the labels add. DNS serves them, and validation and roles check them.
    pub fn added_names(&self) -> impl Iterator<Item = AddedName<'_>> {
        let group =
            self.group().map(|name| AddedName { label: GROUP, name, kind: FrontendKind::Vip });
        let second = self.second_name().map(|name| AddedName {
            label: SECOND_NAME,
            name,
            kind: FrontendKind::SecondName,
        });
        group.into_iter().chain(second)
    }
}

impl TableService {
    /// The virtual addresses of one kind of frontend, on the node's networks.
    pub fn vips_of(&self, kind: FrontendKind) -> Vec<&NetAddresses> {
        match kind {
            FrontendKind::Vip | FrontendKind::MeshPort => {
                self.vips.iter().map(|vip| self.group_vip_beside(vip).unwrap_or(vip)).collect()
            }
            FrontendKind::SecondName => self.second_vips().collect(),
            FrontendKind::TaskAddress => self.member_vips().collect(),
            FrontendKind::PublishedPort | FrontendKind::HostPort | FrontendKind::Route => {
                Vec::new()
            }
        }
    }

    /// The static addresses of a group's member. Like its name, they lead to its own tasks.
    pub fn member_vips(&self) -> impl Iterator<Item = &NetAddresses> {
        self.vips.iter().filter(|vip| self.group_vip_beside(vip).is_some())
    }

    /// The virtual addresses of all frontends, on the node's networks.
    pub fn all_vips(&self) -> impl Iterator<Item = &NetAddresses> {
        let of_group = self.vips.iter().filter_map(|vip| self.group_vip_beside(vip));
        self.vips.iter().chain(self.second_vips()).chain(of_group)
    }

    fn group_vip_beside(&self, own: &NetAddresses) -> Option<&NetAddresses> {
        // The allocator frees these VIPs only after the service has left its group.
        self.options.group()?;
        self.options.group_vips.iter().find(|vip| vip.network_id == own.network_id)
    }
}
