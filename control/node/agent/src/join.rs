//! Joins a cluster with a join token, and renews the node's certificate. The node creates its key
//! itself, and a manager signs the certificate.
use anyhow::{Context, Result, bail};
use shoal_common::boxed;
use shoal_identity::{
    IdentityError, JoinToken, NodeCertificate, NodeKey, Trust, chain, client_config, connect,
    fetch_root,
};
use shoal_model::{Availability, ControlError, ErrorKind};
use shoal_rpc::{IssueRequest, RootRequest, certificates_client::CertificatesClient};
use std::{net::SocketAddr, time::Duration};
use tokio::time::{error::Elapsed, timeout};
use tonic::Code;

/// How long a manager may take to sign a certificate.
const SIGN_TIMEOUT: Duration = Duration::from_secs(20);

/// A host that has joined a cluster.
#[derive(Debug)]
pub struct Joined {
    /// Its certificate, key and the cluster's root.
    pub certificate: NodeCertificate,
    /// The manager that signed the certificate.
    pub manager: SocketAddr,
    /// UDP port of the cluster's overlay.
    pub data_path_port: u16,
}

/// What a host checks before the managers record it as a node, so that a refusal leaves no entry.
pub trait JoinChecks: Sync {
    /// Refuses a cluster whose overlay has this UDP port.
    fn data_path_port(&self, _port: u16) -> Result<(), ControlError> {
        Ok(())
    }

    /// Why the host can only be a worker.
    fn cannot_manage(&self) -> Option<String> {
        None
    }
}

/// No checks, for a simulated node.
impl JoinChecks for () {}

/// Joins the cluster of the managers at `addrs`, which are tried in turn. The key never leaves the
/// host.
///
/// # Errors
/// [`ErrorKind::Unavailable`] when no manager answers or there is no leader: another attempt may
/// succeed. Another kind when the token is malformed, the root is not the token's, or a manager
/// refuses.
#[boxed]
pub async fn join(
    addrs: &[SocketAddr],
    token: &str,
    availability: Availability,
    checks: &dyn JoinChecks,
) -> Result<Joined, ControlError> {
    let invalid = |text: String| ControlError::new(ErrorKind::InvalidArgument, text);
    let parsed = JoinToken::parse(token).map_err(|error| invalid(error.to_string()))?;
    let mut failed = None;
    for manager in addrs {
        match request_certificate(*manager, token, &parsed, availability, checks).await {
            Ok((certificate, data_path_port)) => {
                return Ok(Joined { certificate, manager: *manager, data_path_port });
            }
            Err(error) => failed = Some(choose_error(failed, join_error(&error))),
        }
    }
    Err(failed.unwrap_or_else(|| invalid("at least 1 RemoteAddr must be provided".to_owned())))
}

/// Chooses between the errors of two managers. A manager's refusal explains more than a missing
/// answer of another one.
fn choose_error(earlier: Option<ControlError>, later: ControlError) -> ControlError {
    match earlier {
        Some(refusal)
            if refusal.kind != ErrorKind::Unavailable && later.kind == ErrorKind::Unavailable =>
        {
            refusal
        }
        _ => later,
    }
}

/// Converts an error for the user. It is `Unavailable` if another attempt may succeed, because the
/// manager did not answer or there is no leader.
fn join_error(error: &anyhow::Error) -> ControlError {
    let kind = match error.downcast_ref::<IdentityError>() {
        Some(
            IdentityError::Connect { .. } | IdentityError::Busy { .. } | IdentityError::Late { .. },
        ) => ErrorKind::Unavailable,
        _ if error.is::<Elapsed>() => ErrorKind::Unavailable,
        _ => error.downcast_ref().map_or(ErrorKind::InvalidArgument, |e: &ControlError| e.kind),
    };
    ControlError::new(kind, format!("{error:#}"))
}

async fn request_certificate(
    manager: SocketAddr,
    token: &str,
    parsed: &JoinToken,
    availability: Availability,
    checks: &dyn JoinChecks,
) -> Result<(NodeCertificate, u16)> {
    let root = fetch_root(manager, parsed.digest()).await?;
    let key = NodeKey::create()?;
    let channel = connect(manager, client_config(&root.clone().into(), None)?).await?;
    let mut client = CertificatesClient::new(channel);
    // Asked again, because only this connection proves who answers.
    let cluster = timeout(SIGN_TIMEOUT, client.root(RootRequest {})).await?;
    let port = cluster.map_err(|status| refusal(&status))?.into_inner().data_path_port;
    if let Ok(port @ 1..) = u16::try_from(port) {
        checks.data_path_port(port)?;
    }
    let availability = match availability {
        Availability::Active => "active",
        Availability::Pause => "pause",
        Availability::Drain => "drain",
    };
    let request = IssueRequest {
        csr: key.csr_pem()?,
        token: token.to_owned(),
        availability: availability.to_owned(),
        cannot_manage: checks.cannot_manage().unwrap_or_default(),
    };
    let reply = timeout(SIGN_TIMEOUT, client.issue(request)).await;
    let reply = reply.with_context(|| format!("{manager} did not sign within {SIGN_TIMEOUT:?}"))?;
    // The manager's message is for the user, for example about a wrong token.
    let reply = reply.map_err(|status| refusal(&status))?.into_inner();
    let trust = Trust::from_pem(&reply.root)
        .ok()
        .filter(|given| given.present().digest() == root.digest())
        .with_context(|| {
            format!("{manager} returned a different root CA than it presented earlier")
        })?;
    let port = u16::try_from(reply.data_path_port).ok().filter(|port| *port != 0);
    let port = port.with_context(|| format!("{manager} did not report the overlay's UDP port"))?;
    Ok((NodeCertificate::new(key, &reply.certificate, trust)?, port))
}

/// The manager's message, or the error of the connection.
fn refusal(status: &tonic::Status) -> anyhow::Error {
    let refusal = match (std::error::Error::source(status), status.code()) {
        (Some(_), _) => ControlError::new(ErrorKind::Unavailable, chain(status)),
        (None, Code::Unavailable | Code::ResourceExhausted) => {
            ControlError::new(ErrorKind::Unavailable, status.message())
        }
        (None, _) => ControlError::new(ErrorKind::InvalidArgument, status.message()),
    };
    refusal.into()
}

/// Requests a new certificate, with a new key and the node's present role, from the managers at
/// `addrs` in turn.
///
/// # Errors
/// When every manager refuses or does not answer. Returns the last error.
#[boxed]
pub async fn renew(addrs: &[SocketAddr], present: &NodeCertificate) -> Result<NodeCertificate> {
    let mut last = None;
    for manager in addrs {
        match renew_certificate(*manager, present).await {
            Ok(certificate) => return Ok(certificate),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| anyhow::anyhow!("no manager is known")))
}

async fn renew_certificate(
    manager: SocketAddr,
    present: &NodeCertificate,
) -> Result<NodeCertificate> {
    let key = NodeKey::create()?;
    let channel = connect(manager, client_config(present.trust(), Some(present))?).await?;
    let request = IssueRequest { csr: key.csr_pem()?, ..Default::default() };
    let reply = timeout(SIGN_TIMEOUT, CertificatesClient::new(channel).issue(request)).await;
    let reply = reply.with_context(|| format!("{manager} did not sign within {SIGN_TIMEOUT:?}"))?;
    let reply = reply.map_err(|status| refusal(&status))?.into_inner();
    let trust = Trust::from_pem(&reply.root)
        .with_context(|| format!("{manager} specifies no root to trust"))?;
    let renewed = NodeCertificate::new(key, &reply.certificate, trust)?;
    let (old, new) = (present.identity(), renewed.identity());
    if (&new.node_id, &new.cluster_id) != (&old.node_id, &old.cluster_id) {
        bail!("{manager} signed a certificate for another node, {}", new.node_id);
    }
    Ok(renewed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_returned_although_the_next_manager_does_not_answer() {
        let refusal = ControlError::new(ErrorKind::InvalidArgument, "invalid join token");
        let no_answer = ControlError::new(ErrorKind::Unavailable, "no answer");
        assert_eq!(choose_error(None, no_answer.clone()), no_answer);
        assert_eq!(choose_error(Some(refusal.clone()), no_answer.clone()), refusal);
        assert_eq!(choose_error(Some(no_answer), refusal.clone()), refusal);
    }

    #[test]
    fn another_attempt_may_succeed_only_if_no_manager_has_refused() {
        let addr = SocketAddr::from(([192, 0, 2, 1], 2377));
        let no_answer = IdentityError::Connect { addr, reason: "connection refused".to_owned() };
        assert_eq!(join_error(&anyhow::Error::from(no_answer)).kind, ErrorKind::Unavailable);
        let kind_for = |code| join_error(&refusal(&tonic::Status::new(code, "why"))).kind;
        assert_eq!(kind_for(Code::Unavailable), ErrorKind::Unavailable);
        assert_eq!(kind_for(Code::PermissionDenied), ErrorKind::InvalidArgument);
        assert_eq!(kind_for(Code::Unimplemented), ErrorKind::InvalidArgument);
    }
}
