//! Steps as the user reads them, before and while they are taken.
use super::{Content, Move, Step};
use crate::{
    commands::migrate::service::Stage,
    text::{at, id, list, number},
};
use std::{collections::BTreeSet, fmt};

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Volume(request) => {
                write!(f, "create volume {} on this node", at(request, "/Name"))?;
                match at(request, "/DriverOpts/o") {
                    "bind" => {
                        write!(f, ", with the files in {}", at(request, "/DriverOpts/device"))
                    }
                    _ => Ok(()),
                }
            }
            Step::Labels { node, labels } => {
                let labels: Vec<String> = labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
                write!(f, "label node {node} with {}", labels.join(", "))
            }
            Step::Network(request) => write!(f, "create network {}", at(request, "/Name")),
            Step::Config(spec) => write!(f, "create config {}", at(spec, "/Name")),
            Step::Secret { spec, content } => {
                write!(f, "create secret {}, with the content of ", at(spec, "/Name"))?;
                match content {
                    Content::File(file) => write!(f, "{}", file.display()),
                    Content::Container { container, path, .. } => {
                        write!(f, "{path} in container {}", id(container, false))
                    }
                }
            }
            Step::Image { name, .. } => write!(f, "copy image {name}"),
            Step::Service(moved) => write!(f, "{moved}"),
        }
    }
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        let ports = list(&self.spec, "/EndpointSpec/Ports").iter();
        let ports = ports.map(|port| number(port, "/PublishedPort")).filter(|port| *port > 0);
        let ports: Vec<String> = ports.map(|port| port.to_string()).collect();
        let stop = if self.stops { "; stop it in Docker" } else { "" };
        let hosts: BTreeSet<&str> = self.data.places.iter().map(|(_, host)| &**host).collect();
        let here = match hosts.is_empty() {
            true => "here".to_owned(),
            false => format!("here, on {}", Vec::from_iter(hosts).join(", ")),
        };
        match self.present {
            Some(Stage::Settled) => return write!(f, "stop service {name} in Docker"),
            _ if !self.shared.is_empty() && self.stops => {
                let shared = self.shared.join(", ");
                return write!(
                    f,
                    "stop service {name} in Docker; start it {here} (both would write to {shared}). \
                     It is not available in between"
                );
            }
            Some(_) => write!(f, "continue with service {name} {here}")?,
            None => write!(f, "start service {name} {here}")?,
        }
        if !ports.is_empty() {
            write!(f, "; when its tasks run, take over port {}", ports.join(", "))?;
        }
        f.write_str(stop)
    }
}
