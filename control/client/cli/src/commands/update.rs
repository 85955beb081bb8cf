//! `update`.
use super::container_spec::resources;
use crate::{
    args::ResourceFlags,
    client::Client,
    error::{CliError, CliResult},
    text::{escape, list},
};
use serde_json::Value;
use shoal_model::docker;

pub(crate) async fn run(
    client: &Client,
    containers: &[String],
    flags: &ResourceFlags,
) -> CliResult<()> {
    let mut host = resources(flags).map_err(CliError::usage)?;
    if host == docker::HostConfig::default() {
        let text = "you must provide one or more flags when using this command";
        return Err(CliError::usage(text));
    }
    // Docker leaves the limit alone for 0; -1 removes it.
    host.pids_limit = host.pids_limit.filter(|limit| *limit != 0);
    let (mut warnings, mut errors) = (Vec::new(), Vec::new());
    for name in containers {
        let path = format!("/containers/{}/update", escape(name));
        match client.post_json::<Value>(&path, &host).await {
            Ok(answer) => {
                println!("{name}");
                let given = list(&answer, "/Warnings").iter().filter_map(Value::as_str);
                warnings.extend(given.map(str::to_owned));
            }
            Err(e) => errors.push(e.to_string()),
        }
    }
    warnings.iter().for_each(|warning| println!("{warning}"));
    if errors.is_empty() { Ok(()) } else { Err(CliError::usage(errors.join("\n"))) }
}
