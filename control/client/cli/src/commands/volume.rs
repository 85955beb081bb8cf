//! `volume`.
use super::{
    current_volumes, each, filters, format_of, inspect, pairs, prune, volume_backup, volume_copies,
    volume_move, volume_recover,
};
use crate::{
    args::{Listing, VolumeCommand, VolumeCreate},
    client::Client,
    error::CliResult,
    table::Table,
    text::{at, escape, labels, list, number, sort_by_name, total_size},
};
use serde_json::{Value, json};
use shoal_model::copies::{CopyKind, ListedCopy};

pub(crate) async fn run(client: &Client, command: VolumeCommand) -> CliResult<()> {
    match command {
        VolumeCommand::Convert(asked) => super::volume_convert::run(client, asked).await,
        VolumeCommand::Create(create) => self::create(client, create).await,
        VolumeCommand::Inspect { volumes, shown } => {
            let path = |v: &str| format!("/volumes/{}", escape(v));
            inspect::several(client, &volumes, shown.format.as_deref(), path).await
        }
        VolumeCommand::Ls { listing, cluster: false } => ls(client, listing).await,
        VolumeCommand::Ls { listing, .. } => volume_copies::list(client, &listing).await,
        VolumeCommand::Move(asked) => volume_move::run(client, &asked).await,
        VolumeCommand::Backup { volume, output, node, in_place } => {
            volume_backup::backup(client, &volume, node.as_deref(), output.as_deref(), in_place)
                .await
        }
        VolumeCommand::Restore { volume, input, node, trial } => {
            if trial.is_none() {
                volume_recover::mention_newest(client, &volume, |_| false).await;
            }
            volume_backup::restore(client, &volume, node.as_deref(), input.as_deref(), trial).await
        }
        VolumeCommand::Takeover { volume, force } => {
            volume_recover::mention_newest(client, &volume, |it| it.kind == CopyKind::Standby)
                .await;
            super::takeover::run(client, &volume, force).await
        }
        VolumeCommand::Recover(asked) => volume_recover::run(client, &asked).await,
        VolumeCommand::Unprotect { volumes } => {
            for volume in volumes {
                client.post_empty(&format!("/shoal/copies/{}/unprotect", escape(&volume))).await?;
                println!(
                    "{volume} no longer has the standby and backups of its former service. Its snapshots stay."
                );
            }
            Ok(())
        }
        VolumeCommand::Where => current_volumes::list(client).await,
        VolumeCommand::Use { volume, node } => {
            let is_chosen = |it: &ListedCopy| {
                it.stored_as == volume && [&it.node, &it.node_id].contains(&&node)
            };
            volume_recover::mention_newest(client, &volume, is_chosen).await;
            current_volumes::choose(client, &volume, &node).await
        }
        VolumeCommand::StartEmpty { volumes } => {
            each(&volumes, async |volume| {
                volume_recover::mention_newest(client, volume, |_| false).await;
                current_volumes::start_empty(client, volume).await
            })
            .await
        }
        VolumeCommand::Prune { prune, old: false } => prune::volumes(client, &prune).await,
        VolumeCommand::Prune { prune, .. } => volume_copies::prune(client, &prune).await,
        VolumeCommand::Rm { force, volumes } => {
            each(&volumes, async |volume| {
                let force = if force { "?force=1" } else { "" };
                client.delete(&format!("/volumes/{}{force}", escape(volume))).await?;
                println!("{volume}");
                Ok(())
            })
            .await
        }
    }
}

async fn create(client: &Client, create: VolumeCreate) -> CliResult<()> {
    let request = json!({
        "Name": create.name.unwrap_or_default(),
        "Driver": create.driver,
        "DriverOpts": pairs(&create.opt),
        "Labels": pairs(&create.label),
    });
    let answer: Value = client.post_json("/volumes/create", &request).await?;
    println!("{}", at(&answer, "/Name"));
    Ok(())
}

async fn ls(client: &Client, listing: Listing) -> CliResult<()> {
    let answer: Value = client.get(&format!("/volumes?{}", filters(&listing.filter)?)).await?;
    for warning in answer["Warnings"].as_array().into_iter().flatten() {
        eprintln!("WARNING: {}", warning.as_str().unwrap_or_default());
    }
    let mut volumes = list(&answer, "/Volumes").to_vec();
    sort_by_name(&mut volumes, "/Name");
    if listing.quiet {
        volumes.iter().for_each(|v| println!("{}", at(v, "/Name")));
        return Ok(());
    }
    table(&volumes).print_as(format_of(client, &listing.format, "volumesFormat"))
}

pub(crate) fn table(volumes: &[Value]) -> Table {
    let columns = [("DRIVER", "Driver"), ("VOLUME NAME", "Name")];
    // There are no cluster volumes here.
    let of_cluster = ["Availability", "Group", "Status"];
    let further = [&["Scope", "Mountpoint", "Labels", "Links", "Size"][..], &of_cluster].concat();
    let mut table = Table::of(&columns, &further);
    for volume in volumes {
        let parts = ["/Driver", "/Name", "/Scope", "/Mountpoint"];
        let mut cells = parts.map(|part| at(volume, part).to_owned()).to_vec();
        cells.push(labels(volume, "/Labels"));
        // Only `system df` has these.
        let known = |text: String| match volume["UsageData"].is_object() {
            true => text,
            false => "N/A".to_owned(),
        };
        cells.push(known(number(volume, "/UsageData/RefCount").to_string()));
        cells.push(known(total_size(number(volume, "/UsageData/Size"))));
        cells.extend(of_cluster.map(|_| "N/A".to_owned()));
        table.row_with_labels(cells, &volume["Labels"]);
    }
    table
}
