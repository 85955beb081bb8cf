//! `log-level`.
use crate::{
    client::Client,
    commands::balancer::supported,
    error::{CliError, CliResult},
    table::Table,
};
use shoal_model::{LogLevels, ProcessLog, api::NewLogFilter};

const PATH: &str = "/shoal/log-level";

/// Fails if a running process does not use the filter.
pub(crate) async fn run(client: &Client, filter: Option<String>, reset: bool) -> CliResult<()> {
    let levels: LogLevels = if let Some(filter) = filter {
        supported(client.post_json(PATH, &NewLogFilter { filter }).await)?
    } else if reset {
        let body = supported(client.delete(PATH).await)?;
        serde_json::from_slice(&body).map_err(CliError::bad_response)?
    } else {
        supported(client.get(PATH).await)?
    };
    println!("Filter:     {}", levels.filter);
    println!("Configured: {}\n", levels.configured);
    let mut table = Table::new(&["PROCESS", "APPLIED", "LOG"]);
    let mut failures = Vec::new();
    for ProcessLog { name, file, error } in levels.processes {
        let applied = if error.is_none() { "yes" } else { "no" };
        if let Some(error) = error {
            failures.push(format!("{name} does not use this filter: {error}"));
        }
        let log = file.unwrap_or_else(|| "standard error".to_owned());
        table.row(vec![name, applied.to_owned(), log]);
    }
    table.print();
    if failures.is_empty() {
        return Ok(());
    }
    eprintln!("{}", failures.join("\n"));
    Err(CliError::Silent(1))
}
