//! When access to the API expires.
use super::{Families, cluster::NANOS_PER_SECOND};
use shoal_model::{Timestamp, access::Token};

pub(super) fn tokens(families: &Families<'_>, all: &[Token]) -> anyhow::Result<()> {
    let help = "Expiry time of an API token, in seconds since the Unix epoch.";
    let ends = families.gauge("shoal_manager_token_end_seconds", help, &["token"])?;
    for Token { permit, .. } in all.iter().filter(|token| !token.is_removed) {
        ends.with_label_values(&[&permit.name]).set(permit.expires.0 / NANOS_PER_SECOND);
    }
    Ok(())
}

pub(super) fn certificate(families: &Families<'_>, end: Option<Timestamp>) -> anyhow::Result<()> {
    let help = "Expiry time of the API's TLS certificate, in seconds since the Unix epoch.";
    let gauge = families.gauge("shoal_api_certificate_end_seconds", help, &[])?;
    if let Some(end) = end {
        gauge.with_label_values::<&str>(&[]).set(end.0 / NANOS_PER_SECOND);
    }
    Ok(())
}
