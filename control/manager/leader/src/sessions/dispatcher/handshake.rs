//! The start of a session: the node's `Hello`, and its registration or refusal.
use super::{SessionContext, SessionTask, description, stopping};
use crate::{
    edit,
    error::{from_store, log_failed_write},
    sessions::generations::Generations,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use shoal_decisions::too_old;
use shoal_model::{NodeDescription, NodeState, ProtocolLevel, State};
use shoal_rpc::{AgentMessage, Hello, agent_message::Kind as FromAgent};
use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tonic::{Status, Streaming};

/// Time from the start of a session to the agent's `Hello`.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

impl SessionTask {
    /// Waits for the agent's `Hello` and registers the node. A supervisor leaves the node as it is.
    pub(super) async fn handshake(
        &mut self,
        incoming: &mut Streaming<AgentMessage>,
    ) -> Result<(), Status> {
        let first = tokio::select! {
            () = self.context.stop.cancelled() => return Err(stopping()),
            first = tokio::time::timeout(HELLO_TIMEOUT, incoming.message()) => first,
        };
        let first = first.map_err(|_| Status::deadline_exceeded("the agent sent no hello"))??;
        let first = first.and_then(|message| message.kind);
        let Some(FromAgent::Hello(hello) | FromAgent::Follow(hello)) = &first else {
            return Err(Status::invalid_argument("the first message of a session must be hello"));
        };
        let known = hello.known.iter().map(|s| (s.network.clone(), s.digest));
        self.subscriber.set_known_sections(known.collect());
        if matches!(first, Some(FromAgent::Follow(_))) {
            self.session.follower = Some(Arc::default());
            self.check_follower()?;
            self.generations = self.generations_after(hello.generation).await?;
            return Ok(());
        }
        self.context.heartbeats.received(&self.node); // also if it is refused for some seconds
        let description = description(&hello.description)?;
        if description.level.is_too_old() {
            return Err(self.refuse(&description).await);
        }
        self.context.registrations.handle_hello(&self.node, self.remote_ip);
        self.context.registrations.check(&self.node)?;
        let permit = tokio::select! {
            () = self.context.stop.cancelled() => return Err(stopping()),
            permit = self.keep_alive(self.context.registrations.permit()) => permit,
        };
        let _permit = permit.map_err(|_| stopping())?;
        let in_use = hello.addresses.iter().map(|bits| (*bits).into());
        let SessionContext { store, strays, .. } = &*self.context;
        store.read(|state| strays.lock().report(state, &self.node, in_use));
        self.keep_alive(self.register(hello, &description)).await?;
        self.generations = self.generations_after(hello.generation).await?;
        Ok(())
    }

    async fn generations_after(&self, newest: u64) -> Result<Generations, Status> {
        let store = &self.context.store;
        let version = || store.read(|state| state.version);
        if newest <= version() {
            return Ok(Generations::default());
        }
        // Another manager may lead by now, and may have sent that generation. Otherwise this state
        // was restored from a backup.
        store.barrier().await.map_err(|e| Status::unavailable(from_store(e).message))?;
        let version = version();
        if newest > version {
            tracing::warn!(
                self.node,
                newest,
                version,
                "the node has applied a newer state than the managers have: was theirs restored \
                 from a backup?"
            );
        }
        Ok(Generations::after(newest, version))
    }

    /// A supervisor does not describe its node, but it is the same program as the node's last daemon.
    fn check_follower(&self) -> Result<(), Status> {
        let stored = |state: &State| Some(state.nodes.get(&self.node)?.description.as_ref()?.level);
        match self.context.store.read(stored) {
            Some(level) if level.is_too_old() => Err(too_old_status(level)),
            _ => Ok(()),
        }
    }

    /// Records that the node is too old, and returns what it is told.
    async fn refuse(&self, description: &NodeDescription) -> Status {
        let level = description.level;
        let store = &self.context.store;
        let is_known = store.read(|state| {
            let node = state.nodes.get(&self.node);
            node.is_some_and(|node| {
                node.status.state == NodeState::Down && too_old::is_too_old(node)
            })
        });
        if !is_known {
            let hostname = description.hostname.as_str();
            tracing::warn!(node = self.node, hostname, %level, "refusing a node that is too old");
        }
        // The limit on registrations also bounds these writes. The node's next attempt repeats them.
        if self.context.registrations.check(&self.node).is_ok() {
            self.context.sessions.close(&self.node);
            let recorded = edit::node(store, &self.node, |node| too_old::refuse(node, description));
            if let Err(error) = self.keep_alive(recorded).await {
                log_failed_write(&error, "cannot record that a node is too old");
            }
        }
        too_old_status(level)
    }

    async fn register(&self, hello: &Hello, description: &NodeDescription) -> Result<(), Status> {
        let key = STANDARD.decode(&hello.public_key).unwrap_or_default();
        if key.len() != 32 {
            return Err(Status::invalid_argument("the public key must be 32 bytes in base64"));
        }
        let remote_ip = match self.remote_ip.is_loopback() {
            true => self.context.advertise.ip(),
            false => self.remote_ip,
        };
        let address: IpAddr = match hello.data_path_addr.as_str() {
            "" => remote_ip,
            text => text.parse().map_err(|_| {
                Status::invalid_argument(format!(
                    "the data path address {text:?} is not an IP address"
                ))
            })?,
        };
        let port = u16::try_from(hello.data_path_port)
            .map_err(|_| Status::invalid_argument("the data path port is out of range"))?;
        let (port, duplicate) = self.context.store.read(|state| {
            let default = state.cluster.as_ref().map_or(0, |c| c.data_path_port);
            let duplicate = state.nodes_with_key(&hello.public_key).find(|id| *id != self.node);
            (if port == 0 { default } else { port }, duplicate.map(str::to_owned))
        });
        if let Some(other) = duplicate {
            return Err(Status::already_exists(format!(
                "node {other} has the same WireGuard key: was the data root copied from it? Remove the key on this node and start the daemon again"
            )));
        }
        let tls = hello.tls.as_ref().map(|tls| self.check_tls(tls)).transpose()?;
        let describe = |node: &mut shoal_model::Node| {
            node.description = Some(description.clone());
            node.overlay.public_key = Some(hello.public_key.clone());
            node.overlay.endpoint = Some(SocketAddr::new(address, port));
            node.status.state = NodeState::Ready;
            node.status.message = String::new();
            node.status.addr = remote_ip.to_string();
            if tls.is_some() {
                node.tls.clone_from(&tls);
            }
        };
        let running = hello.running_tasks.iter().map(String::as_str).collect();
        let registered = edit::registration(&self.context.store, &self.node, describe, running);
        registered.await.map_err(|e| Status::unavailable(from_store(e).message))
    }
}

/// Released agents retry after this code, with their usual back-off, and keep their containers.
fn too_old_status(level: ProtocolLevel) -> Status {
    Status::failed_precondition(too_old::refusal(level))
}
