//! Changes of the root CA by `swarm update` and `swarm ca --rotate`.
use crate::{
    ca::authority::{externals, urls},
    clock,
    error::{chain, invalid, refuse},
};
use futures_util::future::join_all;
use shoal_decisions::{CrossSigner, RequiredCa, RootChange, RootChangeRequest, plan_root};
use shoal_identity::{ExternalCa, NodeCertificate, RootCa, RootCertificate};
use shoal_model::{Cluster, ControlError, ErrorKind, RootRotation, Timestamp, docker};
use shoal_store::Store;
use std::time::Duration;
use tokio::time::timeout;

/// Shortest remaining validity of a new root (swarmkit's).
const MIN_ROOT_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);

/// Timeout for the external CAs to cross-sign the next root. The user's call has to be answered
/// within 10 s, and checking that the CAs answer may have taken 4 s of these.
const CROSS_SIGN_TIMEOUT: Duration = Duration::from_secs(5);

/// A root from the user's request.
pub(crate) struct RequestedRoot {
    pub(crate) root: RootCertificate,
    /// The root with its key, if the request has it.
    pub(crate) ca: Option<RootCa>,
}

impl RequestedRoot {
    /// The key for the cluster's object; empty if the request has none.
    pub(crate) fn key(&self) -> String {
        self.ca.as_ref().map_or(String::new(), |ca| ca.key_pem().to_string())
    }
}

/// Certificate and key of the root in a specification, as PEM.
pub(crate) fn root_pems(spec: &docker::SwarmSpec) -> (Option<&str>, Option<&str>) {
    fn text(text: &Option<String>) -> Option<&str> {
        text.as_deref().filter(|text| !text.trim().is_empty())
    }
    let ca = spec.ca_config.as_ref();
    (ca.and_then(|ca| text(&ca.signing_ca_cert)), ca.and_then(|ca| text(&ca.signing_ca_key)))
}

/// Removes certificate and key from a specification that is stored. The key is a secret, and the
/// certificate alone would mean an external CA when a client sends the specification back. Docker
/// does the same.
pub(crate) fn remove_pems(spec: &mut docker::SwarmSpec) {
    if let Some(ca) = &mut spec.ca_config {
        (ca.signing_ca_cert, ca.signing_ca_key) = (None, None);
    }
}

/// Returns the cluster's object with the root that a specification requests. Removes the root's
/// certificate and key from the specification.
pub(crate) async fn change(
    store: &Store,
    present: &Cluster,
    spec: &mut docker::SwarmSpec,
    own: &NodeCertificate,
) -> Result<Cluster, ControlError> {
    check_protocols(spec)?;
    let (certificate, key) = root_pems(spec);
    let requested = certificate.map(|pem| requested_root(pem, key)).transpose()?;
    let request = RootChangeRequest {
        certificate: requested.as_ref().map(|requested| requested.root.pem()),
        key: key.is_some(),
        force: spec.ca_config.as_ref().and_then(|ca| ca.force_rotate).unwrap_or(0),
    };
    remove_pems(spec);
    let plan = plan_root(present, request).map_err(invalid)?;
    let root = root_of(&present.root_certificate)?;
    let next = present.root_rotation.as_ref().map(|r| root_of(&r.certificate)).transpose()?;
    let desired = requested.as_ref().map(|requested| requested.root.clone());
    for needed in &plan.needed {
        let of = match needed {
            RequiredCa::Current => Some(&root),
            RequiredCa::Desired => desired.as_ref(),
            RequiredCa::Next => next.as_ref(),
        };
        if let Some(of) = of {
            check_reachable(spec, of, &root, own, *needed).await?;
        }
    }
    // The URLs of external CAs that are not needed must be valid, too.
    urls(externals(spec), &root, &root)?;
    let mut cluster = present.clone();
    let next_root = match (plan.change, requested) {
        (RootChange::Keep, _) => return Ok(cluster),
        (RootChange::Generate, _) => {
            let ca =
                RootCa::create(clock::now()).map_err(|e| refuse(ErrorKind::Unknown, chain(&e)))?;
            RequestedRoot { root: ca.certificate().clone(), ca: Some(ca) }
        }
        (RootChange::Begin, Some(requested)) => requested,
        (RootChange::Adopt, Some(requested)) => {
            cluster.root_key = requested.key();
            if cluster.root_rotation.take().is_some() {
                tracing::info!("the rotation of the root CA was cancelled; the present one stays");
            }
            return Ok(cluster);
        }
        (RootChange::Rekey, Some(requested)) => {
            if let Some(rotation) = &mut cluster.root_rotation {
                rotation.key = requested.key();
            }
            return Ok(cluster);
        }
        (_, None) => return Err(invalid("no root CA certificate was given")), // `plan_root` excludes this
    };
    let cross_signed = match plan.signer {
        Some(CrossSigner::External) => {
            cross_sign_externally(spec, &next_root, &root, own).await.map_err(unable)?
        }
        _ => {
            let ca = RootCa::from_pem(&present.root_certificate, &present.root_key);
            let signed = ca.and_then(|ca| ca.cross_sign(&next_root.root, clock::now()));
            signed.map_err(|e| unable(chain(&e)))?
        }
    };
    let digest = next_root.root.digest().to_string();
    tracing::info!(root = digest, nodes = store.read(|s| s.nodes.len()), "rotating the root CA");
    cluster.root_rotation = Some(RootRotation {
        certificate: next_root.root.pem().to_owned(),
        digest,
        key: next_root.key(),
        cross_signed,
    });
    Ok(cluster)
}

/// Checks certificate and key of a user's root.
pub(crate) fn requested_root(pem: &str, key: Option<&str>) -> Result<RequestedRoot, ControlError> {
    if pem.matches("-----BEGIN CERTIFICATE-----").count() > 1 {
        return Err(invalid("the desired CA certificate cannot contain multiple certificates"));
    }
    let wrong = |e: shoal_identity::IdentityError| invalid(chain(&e));
    let root = RootCertificate::from_pem(pem).map_err(wrong)?;
    let now = clock::now();
    let [begin, end] = root.validity();
    check_dates(begin, end, now)?;
    let ca = match key {
        Some(key) => Some(RootCa::from_pem(root.pem(), key).map_err(|e| match e {
            // Docker's text comes first.
            shoal_identity::IdentityError::KeyMismatch(_) => {
                invalid(format!("certificate key mismatch: {e}; provide the key it was made with"))
            }
            e => wrong(e),
        })?),
        None => None,
    };
    if let Some(ca) = &ca {
        // A trial signature shows a name that cannot be encoded before the first node renews.
        let trial = shoal_identity::NodeKey::create().and_then(|key| key.csr_pem());
        let hour = Duration::from_secs(3600);
        trial
            .and_then(|csr| ca.sign_node(&csr, "n", shoal_model::Role::Worker, "c", now, hour))
            .map_err(wrong)?;
    }
    Ok(RequestedRoot { root, ca })
}

fn check_dates(begin: Timestamp, end: Timestamp, now: Timestamp) -> Result<(), ControlError> {
    if now < begin || now > end {
        return Err(invalid(
            "error while validating Root CA Certificate: x509: certificate has expired or is not \
             yet valid; specify one that is currently valid",
        ));
    }
    match end < now.after(MIN_ROOT_VALIDITY) {
        true => Err(invalid("CA certificate expires too soon: it must be valid for another year")),
        false => Ok(()),
    }
}

/// cfssl is the only protocol, and it has no options.
pub(crate) fn check_protocols(spec: &docker::SwarmSpec) -> Result<(), ControlError> {
    use docker::SwarmSpecCaConfigExternalCasProtocolEnum::{CFSSL, EMPTY};
    for ca in externals(spec) {
        match ca.protocol {
            Some(CFSSL) => {}
            Some(EMPTY) | None => {
                return Err(invalid("invalid protocol: \"\"; only cfssl is known"));
            }
        }
        if ca.options.as_ref().is_some_and(|options| !options.is_empty()) {
            return Err(invalid("options of an external CA (ExternalCAs.Options): cfssl has none"));
        }
    }
    Ok(())
}

/// Refuses, with Docker's text, unless one of the root's external CAs answers.
async fn check_reachable(
    spec: &docker::SwarmSpec,
    of: &RootCertificate,
    present: &RootCertificate,
    own: &NodeCertificate,
    which: RequiredCa,
) -> Result<(), ControlError> {
    let urls = urls(externals(spec), of, present)?;
    let roots = [present.clone(), of.clone()];
    let tried = urls.into_iter().map(async |url| {
        let ca = ExternalCa::new(url, &roots, Some(own)).map_err(|e| chain(&e))?;
        ca.reach().await.map_err(|e| chain(&e))
    });
    let tried = join_all(tried).await;
    if tried.iter().any(Result::is_ok) {
        return Ok(());
    }
    let reasons: Vec<String> = tried.into_iter().filter_map(Result::err).collect();
    Err(unreachable(which, &reasons))
}

/// The error when none of a root's external CAs answers, or there is none. It has Docker's text,
/// with the reasons.
pub(crate) fn unreachable(which: RequiredCa, reasons: &[String]) -> ControlError {
    let reasons = match reasons.is_empty() {
        true => "none is named for it".to_owned(),
        false => reasons.join("; "),
    };
    invalid(format!(
        "there must be at least one valid, reachable external CA corresponding to the {} CA \
         certificate: {reasons}",
        which.as_str(),
    ))
}

async fn cross_sign_externally(
    spec: &docker::SwarmSpec,
    next_root: &RequestedRoot,
    root: &RootCertificate,
    own: &NodeCertificate,
) -> Result<String, String> {
    let ca = next_root.ca.as_ref().ok_or("the next root's key was not given")?;
    let mut last = "the present root has no external CA".to_owned();
    let asked = async {
        for url in urls(externals(spec), root, root).map_err(|e| e.message)? {
            let signed = match ExternalCa::new(url, std::slice::from_ref(root), Some(own)) {
                Ok(external) => external.cross_sign(ca, root).await.map_err(|e| chain(&e)),
                Err(error) => Err(chain(&error)),
            };
            match signed {
                Ok(pem) => return Ok(pem),
                Err(reason) => last = reason,
            }
        }
        Err(last)
    };
    let answered = timeout(CROSS_SIGN_TIMEOUT, asked).await;
    answered
        .unwrap_or_else(|_| Err(format!("no external CA has signed within {CROSS_SIGN_TIMEOUT:?}")))
}

/// Docker's text, with the reason.
fn unable(reason: impl std::fmt::Display) -> ControlError {
    let text = "unable to generate a cross-signed certificate for root rotation";
    refuse(ErrorKind::FailedPrecondition, format!("{text}: {reason}"))
}

fn root_of(pem: &str) -> Result<RootCertificate, ControlError> {
    RootCertificate::from_pem(pem).map_err(|e| refuse(ErrorKind::Unknown, chain(&e)))
}
