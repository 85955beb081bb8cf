//! From labels, configs and settings to the table of routes.
//!
//! `source` and `files` sort keys by what they define. `middlewares`, `pools` and `routers` read
//! them, `definitions` joins the names of the whole cluster, and `builder` looks them up.
mod builder;
mod certificates;
mod claims;
mod definitions;
mod fields;
mod files;
mod headers;
mod middlewares;
mod own;
mod owners;
mod pools;
mod ports;
mod reach;
mod remains;
mod replicas;
mod routers;
mod services;
mod source;
mod warnings;

pub use files::check_config;
pub use own::check_own_labels;
pub use owners::{HostError, check_hosts};
pub use ports::{TaskCheck, TaskPort, task_checks, task_ports};
pub use reach::{Reach, host_name};
pub use remains::check_changed_rules;
pub use services::{ServiceLabels, ServiceNetwork};
pub use warnings::label_warnings;

use crate::{ContainerHost, RouteTable, Settings, constraints::Constraints};
use builder::Builder;
use definitions::Definitions;
use owners::Owners;
use replicas::{Group, Groups};
use services::Directory;
use source::Source;

/// The routes of a cluster. `configs` has the content of each of [`Settings::configs`], or `None`
/// if there is no such config.
///
/// It never fails: what is wrong closes the routers that it concerns, and is one of the table's
/// problems. The order of `services` does not matter.
pub fn compile(
    settings: &Settings,
    services: &[ServiceLabels<'_>],
    configs: &[(&str, Option<&[u8]>)],
) -> RouteTable {
    compile_with(settings, services, configs, &[], "")
}

/// The same with the single containers of these nodes. `ingress` is the id of that network.
pub fn compile_with(
    settings: &Settings,
    services: &[ServiceLabels<'_>],
    configs: &[(&str, Option<&[u8]>)],
    hosts: &[ContainerHost],
    ingress: &str,
) -> RouteTable {
    let groups = Groups::new(hosts);
    let containers = Vec::from_iter(groups.all.iter().map(Group::labels));
    let mut by_age: Vec<&ServiceLabels<'_>> = services.iter().collect();
    by_age.sort_by_key(|service| (service.created, service.id));
    let constraints = Constraints::parse(settings.constraints.as_deref().unwrap_or_default());
    let mut sources: Vec<Source<'_>> =
        configs.iter().map(|(name, content)| files::read(name, *content)).collect();
    let by_default = |service: &ServiceLabels<'_>| {
        let is_admitted = constraints.as_ref().is_ok_and(|all| all.admit(&service.labels));
        is_admitted.then_some(settings.exposed_by_default)
    };
    sources.extend(by_age.iter().map(|service| Source::of_service(service, by_default(service))));
    let first_container = sources.len();
    let labelled = groups.all.iter().zip(&containers);
    sources.extend(labelled.map(|(group, labels)| group.source(labels, by_default(labels))));
    let directory = Directory::new(settings, services, &groups);
    let definitions = Definitions::new(&sources, &directory, settings.has_exclusive_hosts());
    let mut builder = Builder::new(settings, &definitions, &directory);
    if let Err(cause) = &constraints {
        builder.note(builder::SETTINGS, format!("constraints: {cause}; all services are ignored"));
    }
    builder.add_redirections();
    builder.owners = Owners::new(&sources[..first_container]);
    for (place, source) in sources.iter().enumerate() {
        if place == first_container {
            builder.reserve();
            builder.owners = Owners::new(&sources[first_container..]);
        }
        builder.add_source(source);
    }
    by_age.extend(&containers);
    let mut table = builder.finish(&by_age);
    groups.unfold(&mut table, settings, ingress);
    table
}
