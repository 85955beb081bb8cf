//! One order at a CA (RFC 8555, 7.4), from its start or from where the record says that it was.
use crate::{
    DAY, Inputs,
    account::{self, Asked},
    authority, names,
    needs::Need,
    pem,
    plan::ORDER_SPAN,
    profiles, proofs,
    records::{self, Certificate, Key, Managed},
    retry::Setback,
    store::{Store, now},
    survey,
};
use instant_acme::{Account, CertificateIdentifier, Identifier, NewOrder, Order, OrderStatus};
use rcgen::KeyPair;
use std::time::Duration;
use tokio::time::Instant;
use zeroize::Zeroizing;

/// An older order is not taken up again. Let's Encrypt keeps one for a week.
const ORDER_LIFE: i64 = 7 * DAY;
/// Most bytes of a URL or a token that a CA names. They are stored.
pub(crate) const MAX_URL: usize = 1000;
/// For so long a CA is asked whether it has checked or signed. Then the attempt has failed, and the
/// next one asks on.
const CA_TIMEOUT: Duration = Duration::from_secs(300);
const FIRST_POLL: Duration = Duration::from_millis(100);
const SLOWEST_POLL: Duration = Duration::from_secs(5);

/// The pauses between questions to a CA that is at work.
pub(crate) struct Polling<'a> {
    asked: &'a Asked,
    pause: Duration,
    end: Instant,
}

impl<'a> Polling<'a> {
    pub(crate) fn new(asked: &'a Asked) -> Self {
        Self { asked, pause: FIRST_POLL, end: Instant::now() + CA_TIMEOUT }
    }

    pub(crate) async fn wait(&mut self) -> Result<(), Setback> {
        let asked = Duration::from_secs(self.asked.get().map_or(0, i64::unsigned_abs));
        let pause = self.pause.max(asked);
        if pause > self.end.saturating_duration_since(Instant::now()) {
            return Err(Setback::Trouble("the CA is still processing the order".to_owned()));
        }
        tokio::time::sleep(pause).await;
        self.pause = SLOWEST_POLL.min(self.pause * 2);
        Ok(())
    }
}

/// Makes one attempt, and leaves a certificate or a failure in the record.
pub(crate) async fn run(store: &Store, need: &Need, inputs: &Inputs) {
    let asked = Asked::default();
    match attempt(store, need, &asked).await {
        Ok(certificate) => {
            tracing::info!(names = ?need.names, resolver = need.resolver, "got a certificate");
            let issuer = need.issuer.clone();
            store.change_for(need, |record| record.renew(certificate, issuer, now())).await;
            survey::note_fronts(store, need, inputs).await;
        }
        Err(setback) => fail(store, need, &setback, asked.get()).await,
    }
}

/// Records a failure, and gives up the order if it is lost.
pub(crate) async fn fail(store: &Store, need: &Need, setback: &Setback, asked: Option<i64>) {
    let is_lost = matches!(setback, Setback::Refused(_) | Setback::NoAccount(_));
    if is_lost {
        proofs::remove_from_dns(store, &need.key).await;
    }
    if matches!(setback, Setback::NoAccount(_)) {
        store.put(&account::key(&need.settings), None).await;
    }
    let note = |record: &mut Managed| {
        let earlier = need.failure(Some(record));
        let failure = setback.after(earlier, &need.setup, asked, now(), rand::random());
        if earlier.is_none_or(|earlier| earlier.error != failure.error) {
            tracing::warn!(names = ?need.names, error = failure.error, "cannot get a certificate");
        }
        record.failure = Some(failure);
        record.order.take_if(|_| is_lost);
    };
    store.change_for(need, note).await;
}

async fn attempt(store: &Store, need: &Need, asked: &Asked) -> Result<Certificate, Setback> {
    let directory = need.directory().expect("only needs with a directory are ordered");
    let record = store.managed(&need.key).unwrap_or_default();
    if record.certificate.is_none() && !record.has_proofs() && names::is_public_ca(directory) {
        survey::check_existence(need).await?;
    }
    let account = account::open(store, &need.settings, directory, asked).await?;
    let (mut order, key) = match resume(&account, need, &record).await? {
        Some(resumed) => resumed,
        None => begin(store, &account, need, &record).await?,
    };
    proofs::prove(store, need, &mut order, asked).await?;

    let mut polling = Polling::new(asked);
    let chain = loop {
        let state = order.refresh().await?;
        match state.status {
            OrderStatus::Ready => {
                let request = signing_request(need, &key);
                let request = request.map_err(|e| Setback::Refused(format!("cannot ask: {e}")))?;
                order.finalize_csr(request.der()).await?;
            }
            OrderStatus::Pending | OrderStatus::Processing => {}
            OrderStatus::Valid => break order.certificate().await?.unwrap_or_default(),
            OrderStatus::Invalid => {
                let reason = state.error.as_ref().map(account::describe);
                return Err(Setback::Refused(
                    reason.unwrap_or("the CA has closed the order".into()),
                ));
            }
        }
        polling.wait().await?;
    };
    let unusable = |why| Setback::Refused(format!("the CA's response is unusable: {why}"));
    let certificate = pem::read_pair(&chain, &key.0).map_err(|e| unusable(e.to_string()))?;
    match need.names.iter().find(|name| !names::include(&certificate.names, name)) {
        Some(name) => Err(unusable(format!("it does not cover {name}"))),
        None => Ok(certificate),
    }
}

/// The recorded order and its key, if it is still of use.
async fn resume(
    account: &Account,
    need: &Need,
    record: &Managed,
) -> Result<Option<(Order, Key)>, Setback> {
    let is_current = |o: &&records::Order| o.setup == need.setup && now() < o.began + ORDER_LIFE;
    let Some(open) = record.order.as_ref().filter(is_current) else { return Ok(None) };
    match account.order(open.url.clone()).await.map_err(Setback::from) {
        Ok(mut order) => {
            // With proofs it has failed in a validation, which has to be counted.
            let has_lapsed = order.state().status == OrderStatus::Invalid && !record.has_proofs();
            Ok((!has_lapsed).then(|| (order, open.key.clone())))
        }
        Err(Setback::Refused(_)) => Ok(None),
        Err(other) => Err(other),
    }
}

async fn begin(
    store: &Store,
    account: &Account,
    need: &Need,
    record: &Managed,
) -> Result<(Order, Key), Setback> {
    proofs::withdraw(store, &need.key).await;
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .map_err(|error| format!("cannot make a key: {error}"))?;
    let key = Key(Zeroizing::new(pair).serialize_pem().into());
    let identifier =
        |name: &String| name.parse().map_or_else(|_| Identifier::Dns(name.clone()), Identifier::Ip);
    let identifiers: Vec<_> = need.names.iter().map(identifier).collect();
    let offered = account.profiles().map(|profile| profile.name).collect();
    let profile = profiles::choose(&need.settings, &need.names, offered)?;
    let request = || match profile {
        Some(profile) => NewOrder::new(&identifiers).profile(profile),
        None => NewOrder::new(&identifiers),
    };

    // A renewal that names its predecessor is exempt from Let's Encrypt's limits.
    let old = record.certificate.as_ref().filter(|_| need.is_met_by(record));
    let id = old.filter(|_| record.window.is_some()).and_then(|c| c.id.as_ref()?.split_once('.'));
    let mut order = None;
    if let Some((authority, serial)) = id {
        let (authority_key_identifier, serial) = (authority.into(), serial.into());
        let replaced = CertificateIdentifier { authority_key_identifier, serial };
        // It is refused if another account has ordered the old one, or an order has replaced it.
        match account.new_order(&request().replaces(replaced)).await {
            Ok(made) => order = Some(made),
            Err(error) => {
                if let limit @ Setback::Limited(_) = error.into() {
                    return Err(limit);
                }
            }
        }
    }
    let order = match order {
        Some(order) => order,
        None => account.new_order(&request()).await?,
    };
    if order.url().len() > MAX_URL {
        return Err(Setback::Refused(format!("the order's URL has more than {MAX_URL} bytes")));
    }
    let open = records::Order {
        url: order.url().to_owned(),
        began: now(),
        setup: need.setup.clone(),
        key: key.clone(),
        challenge: need.settings.challenge.clone(),
        ..records::Order::default()
    };
    let note = |record: &mut Managed| {
        record.ordered.retain(|time| time + ORDER_SPAN > open.began);
        record.ordered.push(open.began);
        record.order = Some(open);
    };
    store.change_for(need, note).await;
    Ok((order, key))
}

fn signing_request(
    need: &Need,
    key: &Key,
) -> Result<rcgen::CertificateSigningRequest, rcgen::Error> {
    let key = Zeroizing::new(KeyPair::from_pem(&key.0)?);
    authority::parameters(&need.names, 0, 0)?.serialize_request(&*key)
}
