//! The DNS: questions, and the providers that set the TXT records of challenges.
pub(crate) mod cloudflare;
pub(crate) mod command;
mod lookup;
pub(crate) mod rfc2136;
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
        Challenge::Cloudflare { secret, api, zone_secret } => {
            let of_zones = store.secret(zone_secret.as_ref().unwrap_or(secret))?;
            let zone = cloudflare::Api::new(api.as_deref(), &of_zones)?.zone(name).await?;
            let api = cloudflare::Api::new(api.as_deref(), &store.secret(secret)?)?;
            api.change(&zone, change, name, value).await
        }
        Challenge::Command { program, secret } => {
            let lines = secret.as_ref().map(|name| store.secret(name)).transpose()?;
            command::run(program, &lines.unwrap_or_default(), change, name, value).await
        }
    }
}
