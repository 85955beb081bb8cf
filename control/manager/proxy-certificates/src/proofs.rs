//! Proves the names of an order: records the answers, has them served, and tells the CA.
use crate::{
    DAY,
    account::{self, Asked},
    authority,
    dns::{self, Lookup},
    names,
    needs::Need,
    order::{MAX_URL, Polling},
    records::{self, Answer, Proof},
    retry::Setback,
    store::{Store, now},
};
use instant_acme::{
    AuthorizationState, AuthorizationStatus, ChallengeHandle, ChallengeStatus, ChallengeType, Order,
};
use rcgen::{CustomExtension, DnType, KeyPair};
use shoal_routes::{Challenge, KeyedChain};
use std::{net::IpAddr, time::Duration};
use zeroize::Zeroizing;

/// The pause between two values of one record, for which a public CA may remember the first.
const CACHED: Duration = Duration::from_secs(60);

/// Returns when all of the order's authorizations are valid, and no proof is in the DNS any more.
pub(crate) async fn prove(
    store: &Store,
    need: &Need,
    order: &mut Order,
    asked: &Asked,
) -> Result<(), Setback> {
    if order.state().authorizations.len() > need.names.len() {
        return Err(Setback::Refused(
            "the CA requires more challenges than there are names".into(),
        ));
    }
    let lookup = Lookup::new(&need.settings).await?;
    let mut is_first = true;
    // Each round makes at least one authorization valid.
    loop {
        let mut open = recorded(store, &need.key);
        if open.proofs.is_empty() {
            open.proofs = next_round(need, order, &lookup).await?;
            if open.proofs.is_empty() {
                return Ok(());
            }
            if !is_first && need.directory().is_some_and(names::is_public_ca) {
                tokio::time::sleep(CACHED).await;
            }
            change(store, &need.key, |order| order.proofs.clone_from(&open.proofs)).await;
        } else if !is_awaited(order, &open).await? {
            withdraw(store, &need.key).await;
            continue;
        } else if !open.are_set {
            // Some of them may be there, and a user's program need not take one twice.
            remove_from_dns(store, &need.key).await;
        }
        is_first = false;

        let delay = Duration::from_secs(need.settings.delay_seconds.unwrap_or(0).into());
        let mut doubt = None;
        if kind(&open.challenge) == ChallengeType::Dns01 {
            if !open.are_set {
                set_in_dns(store, &need.key, &open).await?;
            }
            tokio::time::sleep(delay).await;
            doubt = lookup.await_spread(&in_dns(&open)).await.err();
        } else {
            store.cluster.published().await;
            tokio::time::sleep(delay).await;
        }
        match (validate(order, &open, asked).await, doubt) {
            (Err(Setback::Refused(reason)), Some(doubt)) => {
                return Err(Setback::Refused(format!("{reason}; {doubt}")));
            }
            (result, _) => result?,
        }
        withdraw(store, &need.key).await;
    }
}

/// Removes the proofs of a record's order from the DNS and from the proxies.
pub(crate) async fn withdraw(store: &Store, key: &str) {
    remove_from_dns(store, key).await;
    change(store, key, |order| (order.proofs, order.are_set) = (Vec::new(), false)).await;
}

/// Tries once. A record that stays behind does no harm.
pub(crate) async fn remove_from_dns(store: &Store, key: &str) {
    let open = recorded(store, key);
    for (name, value) in in_dns(&open) {
        if let Err(error) =
            dns::change(store, &open.challenge, dns::Change::Remove, name, value).await
        {
            tracing::warn!(name, ?error, "cannot remove the TXT record of a challenge");
        }
    }
}

async fn set_in_dns(store: &Store, key: &str, open: &records::Order) -> Result<(), String> {
    for (name, value) in in_dns(open) {
        if let Err(error) = dns::change(store, &open.challenge, dns::Change::Add, name, value).await
        {
            withdraw(store, key).await;
            return Err(format!("cannot set the TXT record {name}: {error}"));
        }
    }
    change(store, key, |order| order.are_set = true).await;
    Ok(())
}

fn recorded(store: &Store, key: &str) -> records::Order {
    store.managed(key).and_then(|record| record.order).unwrap_or_default()
}

async fn change(store: &Store, key: &str, change: impl FnOnce(&mut records::Order)) {
    store.change(key, |record| record.order.as_mut().map_or((), change)).await;
}

fn in_dns(open: &records::Order) -> Vec<(&str, &str)> {
    let records = open.proofs.iter().filter_map(|proof| match &proof.answer {
        Answer::Dns { name, value } => Some((name.as_str(), value.as_str())),
        _ => None,
    });
    records.collect()
}

fn kind(challenge: &Challenge) -> ChallengeType {
    match challenge {
        Challenge::Http => ChallengeType::Http01,
        Challenge::TlsAlpn => ChallengeType::TlsAlpn01,
        _ => ChallengeType::Dns01,
    }
}

/// The proofs for the authorizations that are pending.
async fn next_round(
    need: &Need,
    order: &mut Order,
    lookup: &Lookup,
) -> Result<Vec<Proof>, Setback> {
    let mut proofs: Vec<Proof> = Vec::new();
    let kind = kind(&need.settings.challenge);
    let mut all = order.authorizations();
    while let Some(authorization) = all.next().await {
        let mut authorization = authorization?;
        if is_valid(&authorization)? {
            continue;
        }
        let name = names::clean(names::base(&authorization.identifier().to_string()));
        let url = authorization.url().to_owned();
        let refused = |why: &str| Setback::Refused(format!("the CA {why} for {name}"));
        // The name goes to the DNS provider, so the CA must not choose it.
        if !need.names.iter().any(|ordered| names::base(ordered) == name) {
            return Err(refused("asks for an authorization that is not part of the order,"));
        }
        let challenge = authorization.challenge(kind.clone());
        let challenge =
            challenge.ok_or_else(|| refused("does not offer the resolver's challenge"))?;
        if url.len().max(challenge.token.len()) > MAX_URL {
            return Err(refused("sent a URL or token that is too long"));
        }
        let answer = answer(&challenge, &name, lookup).await?;
        // Programs for lego's `exec` get one value of a record at a time, and many can hold no more.
        let is_taken = |proof: &Proof| match (&proof.answer, &answer) {
            (Answer::Dns { name: taken, .. }, Answer::Dns { name, .. }) => taken == name,
            _ => false,
        };
        let is_command = matches!(need.settings.challenge, Challenge::Command { .. });
        if !(is_command && proofs.iter().any(is_taken)) {
            proofs.push(Proof { authorization: url, answer });
        }
    }
    Ok(proofs)
}

async fn answer(
    challenge: &ChallengeHandle<'_>,
    name: &str,
    lookup: &Lookup,
) -> Result<Answer, String> {
    let secret = challenge.key_authorization();
    Ok(match challenge.r#type {
        ChallengeType::Http01 => {
            Answer::Http { token: challenge.token.clone(), body: secret.as_str().to_owned() }
        }
        ChallengeType::TlsAlpn01 => {
            let pem = alpn_certificate(name, secret.digest().as_ref());
            // For an address the CA sends its name in the reverse zone (RFC 8738, 6).
            let reverse = |ip: IpAddr| names::clean(&hickory_proto::rr::Name::from(ip).to_ascii());
            Answer::Alpn {
                name: name.parse().map_or_else(|_| name.to_owned(), reverse),
                pem: pem.map_err(|error| format!("cannot answer the challenge: {error}"))?,
            }
        }
        _ => Answer::Dns { name: lookup.challenge_name(name).await, value: secret.dns_value() },
    })
}

/// The certificate of RFC 8737, 3.
fn alpn_certificate(name: &str, digest: &[u8]) -> Result<KeyedChain, rcgen::Error> {
    let mut params = authority::parameters(&[name.to_owned()], now() - DAY, now() + 7 * DAY)?;
    params.distinguished_name.push(DnType::CommonName, "ACME challenge");
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let key = Zeroizing::new(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?);
    Ok(KeyedChain { chain: params.self_signed(&*key)?.pem(), key: key.serialize_pem().into() })
}

/// Whether an authorization is valid or still pending. Any other has failed.
fn is_valid(state: &AuthorizationState) -> Result<bool, Setback> {
    match state.status {
        AuthorizationStatus::Valid => Ok(true),
        AuthorizationStatus::Pending => Ok(false),
        status => {
            let problem = state.challenges.iter().find_map(|challenge| challenge.error.as_ref());
            let reason = problem.map_or_else(|| format!("it is {status:?}"), account::describe);
            Err(Setback::Refused(format!("{} failed validation: {reason}", state.identifier())))
        }
    }
}

/// Whether the CA has yet to accept one of the recorded proofs.
async fn is_awaited(order: &mut Order, open: &records::Order) -> Result<bool, Setback> {
    let mut is_awaited = false;
    let mut all = order.authorizations();
    while let Some(authorization) = all.next().await {
        let authorization = authorization?;
        is_awaited |= !is_valid(&authorization)? && open.proves(authorization.url());
    }
    Ok(is_awaited)
}

/// Tells the CA of the proofs that it does not know of, and waits for its verdicts.
async fn validate(order: &mut Order, open: &records::Order, asked: &Asked) -> Result<(), Setback> {
    let mut refusal = None;
    let mut all = order.authorizations();
    while let Some(authorization) = all.next().await {
        let mut authorization = authorization?;
        if open.proves(authorization.url())
            && !is_valid(&authorization)?
            && let Some(mut challenge) = authorization.challenge(kind(&open.challenge))
            && challenge.status == ChallengeStatus::Pending
        {
            match challenge.set_ready().await.map_err(Setback::from) {
                // The last leader may have told it a moment ago. The authorization will show.
                Err(refused @ Setback::Refused(_)) => refusal = Some(refused),
                other => other?,
            }
        }
    }
    let mut polling = Polling::new(asked);
    let mut all = order.authorizations();
    while let Some(authorization) = all.next().await {
        let mut authorization = authorization?;
        while open.proves(authorization.url()) && !is_valid(authorization.refresh().await?)? {
            let is_idle =
                authorization.challenges.iter().all(|one| one.status == ChallengeStatus::Pending);
            if let Some(refusal) = refusal.take_if(|_| is_idle) {
                return Err(refusal);
            }
            polling.wait().await?;
        }
    }
    Ok(())
}
