//! The daemon's version, for dashboards of an upgrade.
use super::Families;
use crate::version;

pub(super) fn of_build(families: &Families<'_>) -> anyhow::Result<()> {
    let build = families.gauge(
        "shoal_build_info",
        "Always 1. The labels are the version of this node's daemon, as in `shoal node ls`, and its \
         commit.",
        &["version", "commit"],
    )?;
    build.with_label_values(&[version::VERSION, version::commit()]).set(1);
    Ok(())
}
