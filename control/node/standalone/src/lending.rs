//! Networks for processes that are no container of this node: the steps of a build.

use std::path::PathBuf;

use shoal_common::{boxed, short_id};
use shoal_containers::{ContainerInfo, ContainerSpec, ContainerState, HOST_NETNS, hosts_file};
use shoal_model::docker;

use crate::conversion::convert;
use crate::error::StandaloneError;
use crate::request::Request;
use crate::standalone::Standalone;

/// What a container would get from its networks.
#[derive(Debug, Clone)]
pub struct LentNetwork {
    /// Path of the network namespace. `None` for the network `none`.
    pub namespace: Option<PathBuf>,
    /// Content of `/etc/hosts`.
    pub hosts: String,
    /// Content of `/etc/resolv.conf`.
    pub resolv_conf: String,
}

impl Standalone {
    /// Connects a build as a container with this network mode and these extra hosts would be, until
    /// [`Standalone::return_network`] or the daemon's next start.
    ///
    /// # Errors
    /// Those of creating and starting such a container. Nothing stays connected then.
    #[boxed]
    pub async fn lend_network(
        &self,
        id: &str,
        network_mode: Option<String>,
        extra_hosts: Vec<String>,
    ) -> Result<LentNetwork, StandaloneError> {
        let extra_hosts = Some(extra_hosts);
        let host_config = docker::HostConfig { network_mode, extra_hosts, ..Default::default() };
        let mut request = Request { host_config, ..Request::default() };
        let (spec, _) = self.shared.with_node(|node| convert(id, &mut request, node))?;
        let info = stand_in(id, spec);
        let joined = self.shared.join(&info, &request, None).await?;
        let mut spec = info.spec;
        joined.apply(&mut spec);
        let of_host = match spec.netns.as_ref().is_some_and(|path| path == HOST_NETNS) {
            true => tokio::fs::read_to_string("/etc/hosts").await.ok(),
            false => None,
        };
        let hosts = hosts_file(&spec, of_host);
        let resolv_conf = spec.resolv_conf.unwrap_or_default();
        Ok(LentNetwork { namespace: spec.netns, hosts, resolv_conf })
    }

    /// Disconnects a build whose processes have ended.
    #[boxed]
    pub async fn return_network(&self, id: &str) {
        self.shared.leave(id).await;
    }
}

/// A container that the runtime does not know.
fn stand_in(id: &str, spec: ContainerSpec) -> ContainerInfo {
    ContainerInfo {
        id: id.to_owned(),
        name: format!("build-{}", short_id(id)),
        image_id: String::new(),
        image: String::new(),
        command: Vec::new(),
        created: Default::default(),
        state: ContainerState::Created,
        paused: false,
        oom_kills: Default::default(),
        restarting: false,
        pid: None,
        started_at: None,
        finished_at: None,
        labels: Default::default(),
        directory: PathBuf::new(),
        log_path: PathBuf::new(),
        health_check: None,
        health: None,
        mounts: Vec::new(),
        spec,
    }
}
