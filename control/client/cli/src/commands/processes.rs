//! `top CONTAINER`: the processes of a container.
use crate::{
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{escape, list},
};
use serde_json::Value;

/// Docker's minimum width of these columns.
const WIDTH: usize = 20;

/// `words` are the container and the options of `ps`.
pub(crate) async fn run(client: &Client, words: &[String]) -> CliResult<()> {
    let [container, options @ ..] = words else {
        return Err(CliError::usage("'shoal top' requires at least 1 argument"));
    };
    let mut path = format!("/containers/{}/top", escape(container));
    if !options.is_empty() {
        path.push_str(&format!("?ps_args={}", escape(&options.join(" "))));
    }
    let processes: Value = client.get(&path).await?;
    let titles: Vec<&str> = list(&processes, "/Titles").iter().filter_map(Value::as_str).collect();
    let mut table = Table::new(&titles).with_min_width(WIDTH);
    for process in list(&processes, "/Processes") {
        let cells = list(process, "").iter().filter_map(Value::as_str);
        // A line of `ps` may have fewer cells than the heading.
        let cells = cells.chain(std::iter::repeat("")).take(titles.len());
        table.row(cells.map(str::to_owned).collect());
    }
    table.print();
    Ok(())
}
