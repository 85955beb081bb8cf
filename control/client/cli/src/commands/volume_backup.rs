//! `volume backup` and `volume restore`.
use super::{save::download, upload, volume_copies};
use crate::{
    client::{Client, read_json},
    error::{CliError, CliResult},
    text::{at, escape},
};
use hyper::Method;
use serde_json::Value;
use shoal_model::api::RestoredVolume;
use std::{
    io::{IsTerminal, stdin},
    path::Path,
};

pub(super) async fn backup(
    client: &Client,
    volume: &str,
    node: Option<&str>,
    output: Option<&Path>,
    in_place: bool,
) -> CliResult<()> {
    let path = format!("/shoal/volumes/{}/archive?in-place={in_place}", escape(volume));
    download(&at_its_node(client, volume, node).await?, &path, output).await
}

pub(super) async fn restore(
    client: &Client,
    volume: &str,
    node: Option<&str>,
    input: Option<&Path>,
    trial: Option<u64>,
) -> CliResult<()> {
    if input.is_none() && stdin().is_terminal() {
        return Err(CliError::usage("specify the archive with -i, or on standard input"));
    }
    let (client, tar) = (at_its_node(client, volume, node).await?, upload::open(input).await?);
    if let Some(size) = trial {
        let path = format!("/shoal/volumes/{}/trial/archive?size={size}", escape(volume));
        return client.upload(Method::PUT, &path, upload::chunks(tar)).await.map(drop);
    }
    let path = format!("/shoal/volumes/{}/archive", escape(volume));
    let answer = client.upload(Method::PUT, &path, upload::chunks(tar)).await?;
    let RestoredVolume { replaced } = read_json(answer).await?;
    println!("{volume} is restored.");
    if let Some(kept) = replaced {
        println!("The previous content is kept in the volume {kept} on that node.");
    }
    Ok(())
}

/// A client for the named node, else for the one with the current copy, else for the daemon's own.
async fn at_its_node(client: &Client, volume: &str, node: Option<&str>) -> CliResult<Client> {
    let info: Value = client.get("/info").await?;
    if node.is_none() && info["Swarm"]["ControlAvailable"] != true {
        if at(&info, "/Swarm/LocalNodeState") == "active" {
            eprintln!("WARNING: only a manager knows whether this node's copy is the current one");
        }
        return Ok(client.clone());
    }
    let mut copies = volume_copies::all(client, false).await?;
    copies.retain(|copy| copy.name == volume);
    let is_claimed = copies.iter().any(|copy| copy.state != "local");
    copies.retain(|copy| !is_claimed || copy.state == "current");
    if let Some(name) = node {
        let node: Value = client.get(&format!("/nodes/{}", escape(name))).await?;
        if is_claimed && copies.iter().all(|copy| copy.node_id != at(&node, "/ID")) {
            eprintln!(
                "WARNING: the copy on {name} is not the current one, so tasks do not use it. To \
                 replace the current copy with it, run `shoal volume use {volume} {name}`"
            );
        }
        return client.at_node(at(&node, "/ID"));
    }
    match &copies[..] {
        [only] => client.at_node(&only.node_id),
        [] if !is_claimed => Ok(client.clone()),
        _ => Err(CliError::usage(format!(
            "volume {volume} has no single current copy: see `shoal volume ls --cluster`, and choose with --node"
        ))),
    }
}
