//! Applies the role and certificate that the cluster requires of this member: renews the
//! certificate, trusts the cluster's roots, and runs the manager part while the node is a manager.
//!
//! There is one tokio task for each membership. The certificate on disk decides the role, so a
//! crash at any step is harmless. At a promotion, the node first gets its manager certificate and
//! then joins the other managers. If it has a manager certificate but no complete store, it
//! continues from there. At a demotion, the node first gets its worker certificate, then ends the
//! manager part and removes the store. If it has a worker certificate and still a store, the next
//! start removes the store.
mod renewal;

use crate::membership::{Host, Member};
use anyhow::{Context, Result, bail};
use renewal::{Renewal, is_valid};
use shoal_agent::{DesiredTls, renew};
use shoal_common::Backoff;
use shoal_identity::{
    CertificateDir, Dialer, KeyLock, NodeCertificate, RelayHandler, Trust, chain,
};
use shoal_manager::{Manager, ManagerConfig};
use shoal_model::Role;
use shoal_node_server::PeerServer;
use std::{
    error::Error,
    io::ErrorKind,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

/// Delay between two checks of the unlock key.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// First and longest delay after an error. A disk may be full for days, and in a root rotation all
/// nodes ask the leader at once.
const FIRST_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(10);

/// Longest time between two checks of all requirements.
const MAX_SLEEP: Duration = Duration::from_secs(600);

/// Directories and services that a member needs for both roles.
#[derive(Clone)]
pub(crate) struct RoleContext {
    data_root: PathBuf,
    state_dir: PathBuf,
    api_host: String,
    server: Arc<PeerServer>,
    dialer: Dialer,
    relay: RelayHandler,
}

impl RoleContext {
    pub(crate) fn of(host: &Host) -> RoleContext {
        RoleContext {
            data_root: host.data_root.clone(),
            state_dir: host.state_dir.clone(),
            api_host: host.api_host.clone(),
            server: Arc::clone(&host.server),
            dialer: host.dialer.clone(),
            relay: host.relay.clone(),
        }
    }

    fn of_manager(&self, member: &Member) -> ManagerConfig {
        ManagerConfig {
            state_dir: self.state_dir.clone(),
            listen: member.listen(),
            advertise: member.record.advertise,
            unlock_key: member.unlock_key(),
            routes: self.server.routes(),
            dialer: self.dialer.clone(),
            relay: self.relay.clone(),
            api_host: self.api_host.clone(),
            features: crate::features::of_managers(),
        }
    }
}

/// Runs until it is aborted.
pub(crate) async fn run(member: Arc<Member>, context: RoleContext) {
    let (mut roles, mut tls_updates) = (member.agent.role(), member.agent.tls());
    let mut renewal = Renewal::new();
    // Versions of the last renewal request and of the last roots that were handled.
    let (mut handled_renewals, mut handled_roots) = (0, 0);
    let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
    loop {
        let wanted = *roles.borrow_and_update();
        let tls = tls_updates.borrow_and_update().clone();
        if tls.renewals != handled_renewals {
            let digest = tls.signing_root.as_deref().unwrap_or_default();
            if !member.certificate.borrow().is_signed_by(digest) {
                renewal.is_requested = true;
            }
            handled_renewals = tls.renewals;
        }
        let applied =
            apply_requirements(&member, &context, wanted, &tls, &mut renewal, &mut handled_roots)
                .await;
        let pause = match &applied {
            Ok(()) => MAX_SLEEP,
            Err(error) => {
                tracing::warn!(
                    "cannot apply the role or certificate that the swarm requires of this node; \
                     trying again: {error:#}"
                );
                backoff.advance_with_jitter()
            }
        };
        if applied.is_ok() {
            backoff.reset();
        }
        let certificate = member.certificate.borrow().clone();
        tokio::select! {
            () = sleep(pause) => {}
            changed = roles.changed() => if changed.is_err() { return },
            changed = tls_updates.changed() => if changed.is_err() { return },
            // After an error only the delay or a new requirement triggers the next attempt.
            () = unlock_key_changed(&member), if applied.is_ok() => {}
            () = renewal.until_due(&certificate), if applied.is_ok() => {}
            () = manager_fails(&member), if applied.is_ok() => {}
        }
    }
}

/// Returns when the manager part fails.
async fn manager_fails(member: &Member) {
    match member.manager() {
        Some(manager) => manager.failed().await,
        None => std::future::pending().await,
    }
}

/// Returns when the cluster's unlock key differs from this member's. Uses the present manager part,
/// which may just have started.
async fn unlock_key_changed(member: &Member) {
    if let Some(manager) = member.manager() {
        let mut versions = manager.store().watch();
        loop {
            let wanted = manager.unlock_key();
            if wanted.is_some_and(|wanted| wanted != member.unlock_key()) {
                return;
            }
            sleep(POLL_INTERVAL).await;
            if versions.changed().await.is_err() {
                break;
            }
        }
    }
    std::future::pending().await
}

/// Seals certificate key and store with the cluster's unlock key. In between, the certificate key
/// opens with the old and with the new unlock key. So after a crash the key that the store needs
/// opens both.
async fn apply_unlock_key(member: &Member, context: &RoleContext, manager: &Manager) -> Result<()> {
    let present = member.unlock_key();
    let Some(wanted) = manager.changed_unlock_key(present.as_deref()).await? else { return Ok(()) };
    let certificate = member.certificate.borrow().clone();
    let dir = CertificateDir::new(&context.data_root);
    let both = match (&present, &wanted) {
        (Some(present), Some(wanted)) => vec![KeyLock::of(present), KeyLock::of(wanted)],
        _ => Vec::new(),
    };
    dir.save_locked(&certificate, &both)?;
    manager.set_unlock_key(wanted.as_deref()).await?;
    dir.save_locked(&certificate, &locks(wanted.as_deref()))?;
    tracing::info!(locked = wanted.is_some(), "the manager's lock has changed");
    member.set_unlock_key(wanted);
    Ok(())
}

fn locks(unlock_key: Option<&str>) -> Vec<KeyLock> {
    unlock_key.map(KeyLock::of).into_iter().collect()
}

async fn apply_requirements(
    member: &Member,
    context: &RoleContext,
    wanted: Option<Role>,
    tls: &DesiredTls,
    renewal: &mut Renewal,
    handled_roots: &mut u64,
) -> Result<()> {
    // Its error is returned below: the node may be demoted although its manager part cannot start.
    let started = restart_failed_manager(member, context).await;
    let present = member.certificate.borrow().clone();
    let other_role = wanted.is_some_and(|role| role != present.identity().role);
    // A manager that could not be started yet may be the only one that can renew the certificate.
    let due = renewal.is_due(&present) && member.start_error().is_none();
    if other_role || due {
        let manager = member.manager().filter(|_| !is_valid(&present));
        let renewed = match manager {
            // If all managers were off, no other one can renew it. A demoted manager has to ask
            // another one.
            Some(manager) => match manager.renew_expired_certificate().await {
                Ok(renewed) => renewed,
                Err(error) => {
                    renew(&manager_addresses(member), &present).await.with_context(|| {
                        format!(
                            "replace the certificate, which is not valid by this clock ({error})"
                        )
                    })?
                }
            },
            None => renew(&manager_addresses(member), &present)
                .await
                .context("renew the certificate")?,
        };
        let is_wanted = other_role || renewal.is_requested || !is_valid(&present);
        renewal.handle_signed(&renewed);
        if is_wanted || is_valid(&renewed) {
            tracing::info!(role = ?renewed.identity().role, "the certificate was renewed");
            install_certificate(member, context, renewed)?;
            // Roots that were sent before a renewal are older than those that came with it.
            *handled_roots = tls.roots_version;
        }
    }
    // This comes second, because the new roots may require the next certificate.
    let present = member.certificate.borrow().clone();
    if let Some(roots) = tls.trusted_roots.as_deref()
        && *handled_roots != tls.roots_version
        && !renewal.is_due(&present)
        && roots != present.trust().pem()
    {
        trust_roots(member, context, &present, roots)?;
    }
    *handled_roots = tls.roots_version;
    let certificate = NodeCertificate::clone(&member.certificate.borrow());
    match (certificate.identity().role, member.manager()) {
        (Role::Manager, None) => {
            // The agent has listened on this port until now.
            context.server.wait_until_port_is_free().await;
            let manager = start_manager(member, context, certificate).await?;
            tracing::info!("the node is a manager now");
            member.set_manager(Some(manager.clone()));
            apply_unlock_key(member, context, &manager).await?;
        }
        (Role::Worker, Some(manager)) => {
            member.set_manager(None);
            manager.shutdown().await;
            remove_store(&context.state_dir)?;
            member.set_unlock_key(None);
            tracing::info!("the node is a worker now");
        }
        (Role::Manager, Some(manager)) => {
            started?;
            apply_unlock_key(member, context, &manager).await?;
        }
        (Role::Worker, None) => member.set_start_error(None),
    }
    Ok(())
}

/// Starts the manager part of a node that has none. Either the disk had no room for it when the
/// daemon started, or the node is a new manager that joins the others.
async fn start_manager(
    member: &Member,
    context: &RoleContext,
    certificate: NodeCertificate,
) -> Result<Manager> {
    let config = context.of_manager(member);
    if member.start_error().is_none() {
        let managers = manager_addresses(member);
        if managers.iter().all(|addr| *addr == member.record.own_manager()) {
            let lost = format!(
                "Its data in {} is gone, and no other manager is known: restore a backup of this \
                 directory, or use \"docker swarm leave --force\" and make a new swarm.",
                context.state_dir.join("raft").display()
            );
            member.set_join_error(Some(lost.clone()));
            bail!(lost);
        }
        let joined = Manager::join(config, certificate, &managers).await;
        let error = joined.as_ref().err();
        member.set_join_error(
            error.map(|e| format!("It cannot join the other managers yet: {}.", chain(e))),
        );
        return joined.context("join the other managers");
    }
    let manager = Manager::restart_with_room(config, certificate).await;
    let error = manager.as_ref().err().filter(|error| !error.is_missing_store());
    member.set_start_error(error.map(|error| explain_start_error(error)));
    manager.context("start the node's manager")
}

/// The message for users when the manager could not be started with the daemon.
pub(crate) fn explain_start_error(error: &(dyn Error + 'static)) -> String {
    format!("the node's manager cannot be started: {}", chain(error))
}

/// Restarts the manager part if it has failed.
async fn restart_failed_manager(member: &Member, context: &RoleContext) -> Result<()> {
    let Some(manager) = member.manager() else { return Ok(()) };
    let Some(reason) = manager.failure() else { return Ok(()) };
    tracing::warn!(reason, "the node's manager has failed; restarting it");
    match manager.restart_failed(context.of_manager(member)).await {
        Ok(manager) => {
            tracing::info!("the node's manager works again");
            member.set_manager(Some(manager));
            Ok(())
        }
        Err(error) => {
            if error.is_missing_store() {
                member.set_manager(None); // it joins the Raft cluster again
            }
            Err(error).context("start the node's manager again")
        }
    }
}

/// Trusts `roots` for all new connections.
fn trust_roots(
    member: &Member,
    context: &RoleContext,
    present: &NodeCertificate,
    roots: &str,
) -> Result<()> {
    let roots = Trust::from_pem(roots).context("read the roots to trust")?;
    let digests: Vec<String> = roots.digests().iter().map(ToString::to_string).collect();
    let trusting = present.trusting(roots).with_context(|| {
        format!(
            "trust only the root CA {}: another one signed this node's certificate",
            digests.join(" and ")
        )
    })?;
    install_certificate(member, context, trusting)?;
    tracing::info!(roots = digests.join(" "), "the node's trusted root CAs have changed");
    Ok(())
}

/// Saves a certificate and uses it for all new connections.
fn install_certificate(
    member: &Member,
    context: &RoleContext,
    certificate: NodeCertificate,
) -> Result<()> {
    // Workers are not locked: they have no secrets that their containers do not have.
    let key = member.unlock_key().filter(|_| certificate.identity().role == Role::Manager);
    let dir = CertificateDir::new(&context.data_root);
    dir.save_locked(&certificate, &locks(key.as_deref()))?;
    if let Some(manager) = member.manager() {
        manager.set_certificate(certificate.clone())?;
    }
    member.certificate.send_replace(Arc::new(certificate));
    Ok(())
}

/// Addresses of the managers, this node's own last, as it may just be starting.
fn manager_addresses(member: &Member) -> Vec<SocketAddr> {
    let own = member.record.advertise;
    let mut all: Vec<SocketAddr> = member.agent.managers().into_iter().map(|(_, a)| a).collect();
    all.sort_by_key(|addr| *addr == own);
    all.into_iter()
        .map(|addr| if addr == own { member.record.own_manager() } else { addr })
        .collect()
}

/// Removes the Raft store.
pub(crate) fn remove_store(state_dir: &Path) -> Result<()> {
    let raft = state_dir.join("raft");
    shoal_manager::Reserve::of(&raft).remove().context("remove the manager's disk reserve")?;
    match std::fs::remove_dir_all(&raft) {
        Err(e) if e.kind() != ErrorKind::NotFound => {
            Err(e).with_context(|| format!("remove {}", raft.display()))
        }
        _ => Ok(()),
    }
}
