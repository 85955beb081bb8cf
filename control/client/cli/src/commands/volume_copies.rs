//! `volume ls --cluster` and `volume prune --old`: the copies of volumes on all nodes.
use super::require_consent;
use crate::{
    args::{Listing, PruneAll},
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{self, escape, total_size},
};
use chrono::Utc;
use shoal_model::{VolumeCopy, api::VolumeCopies};

const PATH: &str = "/shoal/volume-copies";

pub(super) async fn all(client: &Client, with_sizes: bool) -> CliResult<Vec<VolumeCopy>> {
    let VolumeCopies { copies, warnings } =
        client.get(&format!("{PATH}?size={with_sizes}")).await?;
    for warning in warnings {
        eprintln!("WARNING: {warning}");
    }
    Ok(copies)
}

/// The copies that have one of the given values for each key.
fn selected(mut copies: Vec<VolumeCopy>, filters: &[String]) -> CliResult<Vec<VolumeCopy>> {
    let mut values = [Vec::new(), Vec::new(), Vec::new()];
    for filter in filters {
        match filter.split_once('=') {
            Some(("name", value)) => values[0].push(value),
            Some(("node", value)) => values[1].push(value),
            Some(("state", value)) => values[2].push(value),
            _ => {
                return Err(CliError::usage(format!(
                    "invalid filter {filter:?}: expected name=, node= or state="
                )));
            }
        }
    }
    copies.retain(|copy| {
        let mut pairs = values.iter().zip([&copy.name, &copy.node, &copy.state]);
        pairs.all(|(wanted, own)| wanted.is_empty() || wanted.contains(&own.as_str()))
    });
    Ok(copies)
}

pub(super) async fn list(client: &Client, listing: &Listing) -> CliResult<()> {
    let mut copies = selected(all(client, !listing.quiet).await?, &listing.filter)?;
    if listing.quiet {
        copies.dedup_by(|a, b| a.name == b.name);
        copies.iter().for_each(|copy| println!("{}", copy.name));
        return Ok(());
    }
    let columns = [
        ("VOLUME NAME", "Name"),
        ("NODE", "Node"),
        ("SIZE", "Size"),
        ("COPY", "State"),
        ("SERVICES", "Services"),
        ("CREATED", "CreatedSince"),
        ("LAST WRITTEN", "WrittenSince"),
    ];
    let mut table = Table::of(&columns, &["CreatedAt", "WrittenAt"]);
    for copy in copies {
        let size = copy.size.map_or("N/A".to_owned(), |bytes| total_size(bytes as i64));
        let moving = copy.moving_to.map(|to| format!(", moving to {to}")).unwrap_or_default();
        let mut row =
            vec![copy.name, copy.node, size, copy.state + &moving, copy.services.join(", ")];
        let times = [copy.created_at, copy.written_at];
        row.extend(times.iter().map(|time| {
            time.as_ref().map_or("N/A".to_owned(), |time| text::ago(time, Utc::now()))
        }));
        row.extend(times.map(Option::unwrap_or_default));
        table.row(row);
    }
    table.print_as(listing.format.as_deref())
}

pub(super) async fn prune(client: &Client, prune: &PruneAll) -> CliResult<()> {
    let mut old = selected(all(client, true).await?, &prune.filter)?;
    old.retain(|copy| copy.state == "old");
    let has_filter = |key: &str| prune.filter.iter().any(|filter| filter.starts_with(key));
    let are_named = has_filter("name=") && has_filter("node=");
    if !are_named && !old.is_empty() {
        spare_newer(client, &mut old).await?;
    }
    let names: String =
        old.iter().map(|copy| format!("\n  {} on {}", copy.name, copy.node)).collect();
    if !old.is_empty() {
        require_consent(prune.force, &format!("This will remove these old copies:{names}"))?;
    }
    let (mut freed, mut outcome) = (0, Ok(()));
    for copy in old {
        match client.delete(&format!("{PATH}/{}/{}", escape(&copy.name), copy.node_id)).await {
            Ok(_) => {
                println!("Deleted {} on {}", copy.name, copy.node);
                freed += copy.size.unwrap_or(0);
            }
            Err(error) => {
                eprintln!("{}: {error}", copy.node);
                outcome = Err(CliError::Silent(error.code()));
            }
        }
    }
    println!("Total reclaimed space: {}", total_size(freed as i64));
    outcome
}

/// Takes the copies out of a prune that only the operator can judge.
async fn spare_newer(client: &Client, old: &mut Vec<VolumeCopy>) -> CliResult<()> {
    let mut listed = super::volume_recover::all(client, true).await?;
    listed.retain(|copy| copy.newer);
    let is_newer = |copy: &mut VolumeCopy| {
        listed.iter().any(|it| it.name == copy.name && it.node_id == copy.node_id)
    };
    for VolumeCopy { name, node, .. } in old.extract_if(.., is_newer) {
        eprintln!(
            "WARNING: {name} on {node} is kept, because it may have writes that the current copy lacks; \
             to remove it: `shoal volume prune --old --filter name={name} --filter node={node}`"
        );
    }
    Ok(())
}
