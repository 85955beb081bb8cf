//! The sockets on which the daemon serves its API.
use super::Claim;
use crate::{
    arguments::DaemonArguments,
    description,
    docker_host::{self, DockerHost},
    generic,
    sockets::{self, SocketFile, TcpAccess},
};
use anyhow::{Context, Result};
use shoal_api::{DaemonInfo, DaemonSettings, Listener};

/// Dropping this removes the socket files, and then releases Docker's paths.
pub(super) struct ApiSockets {
    pub(super) files: Vec<SocketFile>,
    /// For `hosts`, then `--cluster-host`, then `--read-only-host`.
    pub(super) listeners: Vec<Listener>,
    docker_host: Option<DockerHost>,
    /// The addresses of this node's own API.
    pub(super) hosts: Vec<String>,
    /// The first unix socket in `hosts`.
    pub(super) api_host: String,
}

impl ApiSockets {
    /// Call this before any task starts, because many tasks mount the socket. Early connections wait
    /// until the API is served.
    pub(super) async fn listen(arguments: &DaemonArguments, claim: &Claim) -> Result<ApiSockets> {
        let docker_host =
            DockerHost::claim(&arguments.hosts, &arguments.data_root, &arguments.exec_root).await?;
        let mut hosts = arguments.hosts.clone();
        if hosts.is_empty() {
            hosts.push(sockets::DEFAULT_HOST.to_owned());
            hosts.extend(docker_host.iter().map(|_| docker_host::SOCKET.to_owned()));
        }
        // Scheduled backups need a socket. If the operator has named none, root alone gets one.
        let spare = format!("unix://{}", arguments.exec_root.join("own.sock").display());
        let api_host =
            hosts.iter().find(|host| host.starts_with("unix://")).unwrap_or(&spare).clone();
        hosts.extend((!hosts.contains(&api_host)).then(|| spare.clone()));

        let mut listeners = Vec::new();
        let mut files = Vec::new();
        for host in hosts.iter().chain(&arguments.cluster_hosts).chain(&arguments.read_only_hosts) {
            let group = if *host == spare { None } else { claim.group };
            let (listener, file) = sockets::listen(host, group, &claim.access).await?;
            listeners.push(listener);
            files.extend(file);
        }
        Ok(ApiSockets { files, listeners, docker_host, hosts, api_host })
    }

    /// What `docker info` says about a daemon with these sockets.
    pub(super) fn describe(
        &self,
        arguments: &DaemonArguments,
        settings: DaemonSettings,
        access: &TcpAccess,
    ) -> Result<DaemonInfo> {
        let mut daemon = description::gather(&arguments.data_root, &arguments.exec_root, settings);
        daemon.generic_resources = generic::parse(&arguments.node_generic_resources)
            .context("could not parse GenericResource")?;
        let served = self.hosts.iter().chain(&arguments.cluster_hosts);
        daemon.warnings = served.filter_map(|host| sockets::warning(host, access)).collect();
        if let Some(warning) = &arguments.file_warning {
            tracing::warn!("{warning}");
            daemon.warnings.push(format!("WARNING: {warning}"));
        }
        daemon.verifies_clients = matches!(access, TcpAccess::Tls { verifies: true, .. })
            && self.listeners.iter().any(|listener| matches!(listener, Listener::Tls(..)));
        if let Some(state) = self.docker_host.as_ref().and_then(DockerHost::state) {
            daemon.data_root = state.to_owned();
        }
        Ok(daemon)
    }
}
