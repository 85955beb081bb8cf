//! What the daemon has repaired on its host.
use super::Families;
use shoal_common::repairs::{self, Repaired};

pub(super) fn of_repairs(families: &Families<'_>) -> anyhow::Result<()> {
    let total = families.counter(
        "shoal_node_repairs_total",
        "Objects of Shoal that this node has restored, by kind: link, address, route, attachment, \
         pin, rule, file or process.",
        &["kind"],
    )?;
    for kind in Repaired::ALL {
        total.with_label_values(&[kind.name()]).inc_by(repairs::total(kind));
    }
    Ok(())
}
