//! The DNS: questions, and the providers that set the TXT records of challenges.
mod cloudflare;
mod command;
mod lookup;
mod rfc2136;
mod wire;

pub(crate) use lookup::Lookup;

use crate::store::Store;
use shoal_routes::Challenge;

/// Seconds for which a challenge's record may be cached. Cloudflare takes no fewer.
const TTL: u32 = 60;

/// What happens to one value of a TXT record. Its other values stay.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Change {
    Add,
    Remove,
}

/// Has the provider change the record `name`, which has no dot at its end.
pub(crate) async fn change(
    store: &Store,
    provider: &Challenge,
    change: Change,
    name: &str,
    value: &str,
) -> Result<(), String> {
    match provider {
        Challenge::Http | Challenge::TlsAlpn => Err("the resolver has no DNS provider".to_owned()),
        Challenge::Rfc2136 { server, key, algorithm, secret } => {
            let signer = rfc2136::signer(key, algorithm, &store.secret_key(secret)?)?;
            rfc2136::update(server, &signer, change, name, value).await
        }
        Challenge::Cloudflare { secret, api } => {
            let api = cloudflare::Api::new(api.as_deref(), &store.secret(secret)?)?;
            api.change(change, name, value).await
        }
        Challenge::Command { program, secret } => {
            let lines = secret.as_ref().map(|name| store.secret(name)).transpose()?;
            command::run(program, &lines.unwrap_or_default(), change, name, value).await
        }
    }
}
