//! `volume convert`.
use super::balancer::supported;
use crate::{
    args::VolumeConvert,
    client::Client,
    error::{CliError, CliResult},
};
use shoal_model::data::{ConvertRequest, Converted, DataId, NodeId};

pub(crate) async fn run(client: &Client, asked: VolumeConvert) -> CliResult<()> {
    let request = ConvertRequest {
        source: source(&asked.source)?,
        volume: DataId::from(asked.volume),
        node: asked.node.map(NodeId),
    };
    let Converted { node, services, replaced, was_finished } =
        supported(client.post_json("/shoal/volume-conversions", &request).await)?;
    let ConvertRequest { source, volume, .. } = &request;
    if was_finished {
        println!(
            "{source} was already converted into volume {volume} on {node}. To copy it again, choose another name."
        );
        return Ok(());
    }
    println!("Volume {volume} on {node} has the content of {source}, which was not deleted.");
    if let Some(replaced) = replaced {
        println!("Its previous content is kept in the volume {replaced} on that node.");
    }
    if !services.is_empty() {
        println!("These services now mount the volume: {}.", services.join(", "));
        println!("If they come from a stack file, mount the volume there before you deploy again.");
    }
    Ok(())
}

/// No volume's name starts with a dot or has a slash, so such a name is a path.
fn source(given: &str) -> CliResult<DataId> {
    if !given.starts_with('.') && !given.contains('/') {
        return Ok(DataId::parse(given));
    }
    let path = std::path::absolute(given)
        .map_err(|error| CliError::usage(format!("cannot resolve {given}: {error}")))?;
    Ok(DataId::from(shoal_common::clean_path(&path.to_string_lossy())))
}
