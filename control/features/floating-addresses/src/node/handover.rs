//! Keeps an address answering while it passes to another node, or to this node's next process.
use super::address::Failure;
use shoal_common::{chain, spawn_blocking};
use shoal_links::{AddressLifetime, Lan, Links};
use shoal_model::floating::Floating;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The longest wait for the next holder. In a cloud it cannot be seen, and its command gets this long.
const MAX_WAIT: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// After the next holder answers, it announces itself at least once more within this time.
const OVERLAP: Duration = Duration::from_millis(1_500);

/// Drops an address once the neighbours send its packets to the next holder.
pub(crate) async fn to_next_holder(one: Floating) {
    if let Err(error) = wait_and_drop(&one).await {
        tracing::warn!(
            error = chain(&*error),
            "a floating address will remain until its lifetime expires"
        );
    }
}

/// Renews an address for long enough that the next process finds it.
pub(crate) async fn to_next_process(links: &Links, one: &Floating) {
    if let Err(error) = renew(links, one, AddressLifetime::Restart).await {
        tracing::warn!(error = chain(&*error), "a floating address may expire during a restart");
    }
}

async fn wait_and_drop(one: &Floating) -> Result<(), Failure> {
    let links = Links::new()?;
    let address = one.address;
    let began = Instant::now();
    while began.elapsed() < MAX_WAIT
        && let Some(lan) = renew(&links, one, AddressLifetime::Short).await?
    {
        if !one.cloud && spawn_blocking(move || lan.watch(address)?.probe()).await??.is_some() {
            tracing::debug!(%address, "the next holder answers");
            sleep(OVERLAP).await;
            break;
        }
        sleep(PROBE_INTERVAL).await;
    }
    tracing::info!(%address, "this node releases a floating address");
    Ok(links.drop_floating(address).await?)
}

/// Returns the address's link, or `None` if this host does not hold it.
async fn renew(
    links: &Links,
    one: &Floating,
    lifetime: AddressLifetime,
) -> Result<Option<Lan>, Failure> {
    if links.floats(one.address).await? != Some(true) {
        return Ok(None);
    }
    let Some(lan) = links.lan_of(one.address, one.cloud).await? else { return Ok(None) };
    links.hold_floating(&lan, one.address, lifetime).await?;
    Ok(Some(lan))
}
