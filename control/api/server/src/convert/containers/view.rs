//! A container together with what the API shows of it besides the runtime's record.
use super::networks;
use serde_json::{Map, Value, json};
use shoal_containers::ContainerInfo;
use shoal_network::{Endpoint, PortBinding};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Label with the task's id, on the containers of tasks.
pub(crate) const TASK_LABEL: &str = "com.docker.swarm.task.id";

/// A container as the API returns it.
pub(crate) struct ContainerView {
    /// The runtime's record of it.
    pub(crate) info: ContainerInfo,
    /// The image's `config`; null if the image was removed.
    pub(crate) image: Arc<Value>,
    /// Whether the name in [`ContainerInfo::image`] still means the container's image.
    pub(crate) image_is_current: bool,
    /// Ports of this node that are published for it.
    pub(crate) published: Vec<PortBinding>,
    /// Its attachment to networks. Only single containers that run have one.
    pub(crate) endpoint: Option<Endpoint>,
    /// Its names as a link of other containers: `/CONTAINER/ALIAS`. Only lists have them.
    pub(crate) link_names: Vec<String>,
    /// Names of this node's own networks, by id.
    pub(crate) network_names: Arc<BTreeMap<String, String>>,
    /// Bytes that the container has written, and of its whole root, if they were asked for.
    pub(crate) sizes: Option<(i64, i64)>,
}

impl ContainerView {
    /// The id by which the data plane knows it: its own, or its task's.
    pub(crate) fn endpoint_name(&self) -> &str {
        let task = self.info.spec.labels.get(TASK_LABEL);
        task.filter(|_| self.info.spec.request.is_none()).unwrap_or(&self.info.id)
    }

    /// The request of the client that created it; `None` for the container of a task.
    pub(super) fn request(&self) -> Option<&Value> {
        self.info.spec.request.as_ref()
    }

    /// `Names`: its own, then those as a link.
    pub(super) fn names(&self) -> Vec<String> {
        let own = format!("/{}", self.info.name);
        std::iter::once(own).chain(self.link_names.iter().cloned()).collect()
    }

    /// Labels: the image's, overridden by the container's.
    pub(crate) fn labels(&self) -> BTreeMap<&str, &str> {
        let inherited = self.image["Labels"].as_object().into_iter().flatten();
        let inherited = inherited.filter_map(|(k, v)| Some((k.as_str(), v.as_str()?)));
        inherited.chain(self.info.labels.iter().map(|(k, v)| (k.as_str(), v.as_str()))).collect()
    }

    /// Environment variables of a task's container: the image's, overridden by its own.
    pub(super) fn env(&self) -> Vec<&str> {
        let own = &self.info.spec.env;
        let key = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
        let replaced: BTreeSet<String> = own.iter().map(|entry| key(entry)).collect();
        let inherited =
            self.image["Env"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let inherited = inherited.filter(|entry| !replaced.contains(&key(entry)));
        inherited.chain(own.iter().map(String::as_str)).collect()
    }

    /// The container's own value of a field, else the image's.
    pub(super) fn text(&self, own: Option<&String>, field: &str) -> String {
        let inherited = || self.image[field].as_str().unwrap_or_default().to_owned();
        own.cloned().unwrap_or_else(inherited)
    }

    /// Exposed ports (`80/tcp`), each with the ports of this node that are published for it. A
    /// single container has none while it does not run, as in Docker.
    pub(crate) fn ports(&self) -> BTreeMap<String, Vec<&PortBinding>> {
        let exposed = match self.request() {
            Some(_) if self.endpoint.is_none() => return BTreeMap::new(),
            Some(request) => &request["Config"]["ExposedPorts"],
            None => &self.image["ExposedPorts"],
        };
        let exposed = exposed.as_object().into_iter().flatten();
        let mut ports: BTreeMap<String, Vec<&PortBinding>> =
            exposed.map(|(port, _)| (port.to_lowercase(), Vec::new())).collect();
        for port in &self.published {
            let protocol = if port.protocol == 17 { "udp" } else { "tcp" };
            ports.entry(format!("{}/{protocol}", port.target)).or_default().push(port);
        }
        ports
    }

    /// `Ports` in a list of containers.
    pub(super) fn port_list(&self) -> Vec<Value> {
        let mut out = Vec::new();
        for (port, hosts) in self.ports() {
            let (number, protocol) = port.split_once('/').unwrap_or((&port, "tcp"));
            let Ok(private) = number.parse::<u16>() else { continue };
            if hosts.is_empty() {
                out.push(json!({ "PrivatePort": private, "Type": protocol }));
            }
            for host in hosts {
                out.push(json!({
                    "IP": host_ip(host),
                    "PrivatePort": private,
                    "PublicPort": host.published,
                    "Type": protocol,
                }));
            }
        }
        out
    }

    /// `NetworkSettings.Ports`. With `bound` only published ports, for `HostConfig.PortBindings`.
    pub(super) fn port_map(&self, bound: bool) -> Map<String, Value> {
        let binding = |port: &&PortBinding| {
            let number = port.published.to_string();
            json!({ "HostIp": host_ip(port), "HostPort": number })
        };
        let one = |(port, hosts): (String, Vec<&PortBinding>)| match hosts.as_slice() {
            [] if bound => None,
            [] => Some((port, Value::Null)),
            hosts => Some((port, hosts.iter().map(binding).collect())),
        };
        self.ports().into_iter().filter_map(one).collect()
    }

    /// `NetworkSettings.Networks`.
    pub(crate) fn networks(&self) -> Map<String, Value> {
        networks::attachments(self)
    }

    /// `Mounts`.
    pub(crate) fn mounts(&self) -> Vec<Value> {
        super::mounts(&self.info)
    }
}

fn host_ip(port: &PortBinding) -> String {
    port.host_ip.map_or_else(|| "0.0.0.0".to_owned(), |ip| ip.to_string())
}
