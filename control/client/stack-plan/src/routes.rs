//! Gives services the routes of their containers' labels, and says so.
use crate::{Cluster, Messages, Request, Spec as _};
use shoal_stackfile::{TypedService, TypedStack, routes};
use std::collections::BTreeSet;

impl Request {
    /// The images that have to say which port a route leads to.
    pub fn images_to_inspect(&self) -> BTreeSet<&str> {
        let lacking = self.stack.services.iter().filter(|(key, service)| {
            let mut spec = service.spec.clone();
            let name = format!("{key}_{}", self.stack.name);
            self.is_of_files()
                && declared_ports(service).is_empty()
                && routes::copy(&mut spec)
                && routes::defaults(&spec, &name, &BTreeSet::new())
                    .keys()
                    .any(|label| is_port(label))
        });
        lacking.map(|(_, service)| service.spec.image()).collect()
    }
}

pub(crate) fn take(stack: &mut TypedStack, cluster: &Cluster, messages: &mut Messages) {
    for (key, service) in &mut stack.services {
        if !routes::copy(&mut service.spec) {
            continue;
        }
        let name = service.spec.name().to_owned();
        messages.notes.push(format!(
            "Taking the routes of {name} from `labels:`, as `deploy.labels` has none"
        ));
        let mut ports = declared_ports(service);
        let mut unknown = "its image exposes none".to_owned();
        match cluster.image_ports.get(service.spec.image()) {
            Some(Ok(of_image)) if ports.is_empty() => ports.clone_from(of_image),
            Some(Err(cause)) => unknown = format!("its image cannot be inspected ({cause})"),
            _ => {}
        }
        let in_compose = format!("{key}_{}", stack.name);
        for (label, mut value) in routes::defaults(&service.spec, &in_compose, &ports) {
            let mut remark = String::new();
            if is_port(&label) && ports.is_empty() {
                // A registry that is away must not change a port that works.
                let earlier = cluster.spec_of(&name).and_then(|present| present.label(&label));
                value = earlier.map_or(value, str::to_owned);
                remark = format!(", a guess: `expose` specifies no port, and {unknown}");
            }
            messages.notes.push(format!("  with {label}={value}{remark}"));
            service.spec.set_label(&label, &value);
        }
    }
}

fn declared_ports(service: &TypedService) -> BTreeSet<u16> {
    if service.exposed.is_empty() {
        routes::published(&service.spec)
    } else {
        service.exposed.clone()
    }
}

fn is_port(label: &str) -> bool {
    label.ends_with(".port")
}
