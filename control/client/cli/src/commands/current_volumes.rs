//! `volume where|use|start-empty`, and what a drain leaves behind.
use crate::{
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::escape,
};
use shoal_common::durations;
use shoal_model::{CurrentVolume, api::ChosenNode, data::DataId, standby::StandbyStatus};

const PATH: &str = "/shoal/current-volumes";

pub(crate) async fn list(client: &Client) -> CliResult<()> {
    let columns = [
        ("VOLUME NAME", "Name"),
        ("NODE", "Node"),
        ("SERVICES", "Services"),
        ("OLD COPIES", "OldCopies"),
        ("STANDBY", "Standby"),
    ];
    let mut pairs: Vec<StandbyStatus> = client.get(super::takeover::PATH).await?;
    pairs.retain(|pair| pair.state != "taken-over");
    let count = columns.len() - usize::from(pairs.is_empty());
    let mut table = Table::of(&columns[..count], &[]);
    for volume in client.get::<Vec<CurrentVolume>>(PATH).await? {
        let removed = if volume.node_id.is_empty() { " (removed)" } else { "" };
        let node = format!("{}{removed}", volume.node);
        let writer = if volume.node_id.is_empty() { "" } else { &volume.node };
        let pair =
            pairs.iter().find(|pair| pair.node == writer && pair.volumes.contains(&volume.name));
        let standby = pair.map(standby).unwrap_or_default();
        let cells =
            [volume.name, node, volume.services.join(", "), volume.old_copies.join(", "), standby];
        table.row(cells[..count].to_vec());
    }
    table.print_as(None)
}

fn standby(pair: &StandbyStatus) -> String {
    let age = pair.age.map(|age| durations::go((age as i64).saturating_mul(1_000_000_000)));
    let age = age.map_or("no complete copy".to_owned(), |age| format!("{age} old"));
    let step = if ["fencing", "installing"].contains(&&*pair.state) { ", taking over" } else { "" };
    let sync = match pair.transfer {
        Some(transfer) => format!("; syncing: {transfer}"),
        None => String::new(),
    };
    format!("{} ({age}{step}{sync})", pair.standby)
}

pub(crate) async fn choose(client: &Client, volume: &str, node: &str) -> CliResult<()> {
    let path = format!("{PATH}/{}/use?node={}", escape(volume), escape(node));
    let mut in_use = super::volume_copies::all(client, false).await?;
    let ChosenNode { node: chosen } = client.ask(&path).await?;
    println!("The current copy of {volume} is the one on {chosen}.");
    in_use.retain(|copy| copy.name == volume && copy.state == "local" && !copy.services.is_empty());
    for copy in in_use.iter().filter(|copy| copy.node != chosen) {
        eprintln!(
            "WARNING: tasks have used a separate copy on {0}, whose files are not merged. To add them: \
             `shoal volume backup --node {0} {volume} | shoal compose cp -a --index 1 - SERVICE:PATH`",
            copy.node
        );
    }
    Ok(())
}

pub(crate) async fn start_empty(client: &Client, volume: &str) -> CliResult<()> {
    let ChosenNode { node } = client.ask(&format!("{PATH}/{}/start-empty", escape(volume))).await?;
    println!("{volume} starts empty on {node}. No copy was deleted.");
    Ok(())
}

/// Says which services wait from now on, because their volumes are on the node with this id. A
/// daemon that cannot tell has no tasks that wait.
pub(crate) async fn warn_of_those_on(client: &Client, node: &str) {
    let mut all: Vec<CurrentVolume> = match client.get(PATH).await {
        Ok(all) => all,
        Err(CliError::Daemon { .. }) => return,
        Err(error) => return eprintln!("WARNING: cannot tell which volumes stay there: {error}"),
    };
    // In doubt, the warning stays.
    if !all.is_empty()
        && let Ok(unused) = super::volume_move::unused_paths(client, node).await
    {
        all.retain(|volume| !unused.contains(&volume.name));
    }
    for volume in all.iter().filter(|volume| volume.node_id == node && !volume.services.is_empty())
    {
        let (name, services) = (&volume.name, volume.services.join(", "));
        if !DataId::parse(name).abilities().can_be_copied {
            eprintln!(
                "WARNING: the path {name} stays on {0}, and the tasks of {services} wait for it; to \
                 continue elsewhere, copy it to another node and run `shoal volume use {1} NODE`, \
                 or make it a volume that can move: `shoal volume convert {1} VOLUME`",
                volume.node,
                shell_words::quote(name)
            );
            continue;
        }
        eprintln!(
            "WARNING: volume {name} stays on {}, and its task of {services} waits for it; to \
             continue elsewhere: `shoal volume move {name}`, `shoal volume use {name} NODE` with \
             a copy, or `shoal volume start-empty {name}` without the data",
            volume.node
        );
    }
}
