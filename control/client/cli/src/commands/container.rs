//! `ps`, `logs`, `diff` and `port`.
use super::{filters, format_of};
use crate::{
    args::{ContainerList, LogLines, Logs},
    client::Client,
    demux::{Demux, Origin},
    error::{CliError, CliResult},
    moment::timestamp,
    output::put,
    table::Table,
    text::{ago, at, ellipsis, escape, id, labels, list as items, natural, number, size},
};
use bytes::Bytes;
use chrono::{DateTime, Local, Utc};
use http_body_util::BodyExt;
use hyper::{Response, body::Incoming};
use serde_json::Value;

/// Width of the command column.
const COMMAND_WIDTH: usize = 20;

pub(crate) async fn list(client: &Client, args: ContainerList) -> CliResult<()> {
    let format = format_of(client, &args.listing.format, "psFormat");
    let mut path = format!("/containers/json?{}", filters(&args.listing.filter)?);
    if args.all {
        path.push_str("&all=1");
    }
    if args.size || format.is_some_and(|format| format.contains(".Size")) {
        path.push_str("&size=1");
    }
    if let Some(n) = args.last.or(args.latest.then_some(1)) {
        path.push_str(&format!("&limit={n}"));
    }
    let containers: Vec<Value> = client.get(&path).await?;
    let full = args.no_trunc;
    if args.listing.quiet {
        containers.iter().for_each(|c| println!("{}", id(at(c, "/Id"), full)));
        return Ok(());
    }
    table(&containers, args.size, full).print_as(format)
}

/// A table of containers, with a column for their sizes if `sized`.
pub(crate) fn table(containers: &[Value], sized: bool, full: bool) -> Table {
    let mut columns = vec![
        ("CONTAINER ID", "ID"),
        ("IMAGE", "Image"),
        ("COMMAND", "Command"),
        ("CREATED", "RunningFor"),
        ("STATUS", "Status"),
        ("PORTS", "Ports"),
        ("NAMES", "Names"),
    ];
    let mut further = vec![
        "Size",
        "CreatedAt",
        "State",
        "Labels",
        "Networks",
        "Mounts",
        "LocalVolumes",
        "Platform",
    ];
    if sized {
        columns.push(("SIZE", further.remove(0)));
    }
    let mut table = Table::of(&columns, &further);
    for c in containers {
        let created = DateTime::<Utc>::from_timestamp(number(c, "/Created"), 0);
        let command = at(c, "/Command");
        let command = if full { command.to_owned() } else { ellipsis(command, COMMAND_WIDTH) };
        // The others are those as a link of other containers.
        let shown = if full { usize::MAX } else { 1 };
        let names = items(c, "/Names").iter().filter_map(Value::as_str).take(shown);
        let volumes = items(c, "/Mounts").iter().filter(|mount| at(mount, "/Driver") == "local");
        let cells = vec![
            id(at(c, "/Id"), full),
            at(c, "/Image").to_owned(),
            format!("{command:?}"),
            created.map(|t| ago(&t.to_rfc3339(), Utc::now())).unwrap_or_default(),
            at(c, "/Status").to_owned(),
            ports(c),
            names.map(|n| n.trim_start_matches('/')).collect::<Vec<_>>().join(","),
            sizes(c),
            created
                .map(|t| t.format("%Y-%m-%d %H:%M:%S +0000 UTC").to_string())
                .unwrap_or_default(),
            at(c, "/State").to_owned(),
            labels(c, "/Labels"),
            keys(c, "/NetworkSettings/Networks"),
            mounts(c),
            volumes.count().to_string(),
            String::new(), // the daemon does not send it
        ];
        table.row_with_labels(cells, &c["Labels"]);
    }
    table
}

/// What a container has written, and the size of all of its files: `2kB (virtual 4.26MB)`.
fn sizes(container: &Value) -> String {
    let written = size(number(container, "/SizeRw"));
    match number(container, "/SizeRootFs") {
        0 => written,
        all => format!("{written} (virtual {})", size(all)),
    }
}

fn keys(value: &Value, pointer: &str) -> String {
    let map = value.pointer(pointer).and_then(Value::as_object);
    map.into_iter().flat_map(|map| map.keys().cloned()).collect::<Vec<_>>().join(",")
}

fn mounts(container: &Value) -> String {
    let name = |mount: &Value| match at(mount, "/Name") {
        "" => at(mount, "/Source").to_owned(),
        name => name.to_owned(),
    };
    items(container, "/Mounts").iter().map(name).collect::<Vec<_>>().join(",")
}

/// `0.0.0.0:8080->80/tcp, 53/udp`.
fn ports(container: &Value) -> String {
    let port = |p: &Value| {
        let inside = format!("{}/{}", number(p, "/PrivatePort"), at(p, "/Type"));
        match number(p, "/PublicPort") {
            0 => inside,
            public => format!("{}->{inside}", joined(at(p, "/IP"), &public.to_string())),
        }
    };
    items(container, "/Ports").iter().map(port).collect::<Vec<_>>().join(", ")
}

/// The query of a logs request.
pub(crate) fn log_query(lines: &LogLines, until: Option<&str>) -> CliResult<String> {
    let mut out = format!("stdout=1&stderr=1&tail={}", escape(&lines.tail));
    for (flag, name) in [(lines.follow, "follow"), (lines.timestamps, "timestamps")] {
        if flag {
            out.push_str(&format!("&{name}=1"));
        }
    }
    for (name, text) in [("since", lines.since.as_deref()), ("until", until)] {
        if let Some(text) = text {
            out.push_str(&format!("&{name}={}", escape(&moment(text)?)));
        }
    }
    Ok(out)
}

/// A time of a flag, as the API takes it.
pub(crate) fn moment(text: &str) -> CliResult<String> {
    timestamp(text, Utc::now(), &Local).map_err(CliError::usage)
}

pub(crate) async fn logs(client: &Client, logs: Logs) -> CliResult<()> {
    let name = escape(&logs.container);
    let container: Value = client.get(&format!("/containers/{name}/json")).await?;
    let tty = container.pointer("/Config/Tty").and_then(Value::as_bool).unwrap_or(false);
    let mut query = log_query(&logs.lines, logs.until.as_deref())?;
    if logs.lines.details {
        query.push_str("&details=1");
    }
    // The name may be another container's meanwhile.
    let answer =
        client.stream(&format!("/containers/{}/logs?{query}", at(&container, "/Id"))).await?;
    copy(answer, tty, put).await
}

/// Calls `put` for each payload of a log.
pub(crate) async fn copy(
    answer: Response<Incoming>,
    raw: bool,
    mut put: impl FnMut(Origin, &[u8]) -> CliResult<()>,
) -> CliResult<()> {
    let mut payloads = Payloads::new(answer, raw);
    while let Some((origin, payload)) = payloads.next().await? {
        put(origin, &payload)?;
    }
    Ok(())
}

/// The payloads of a log, in frames or `raw`.
pub(crate) struct Payloads {
    body: Incoming,
    /// `None` if there are no frames.
    demux: Option<Demux>,
}

impl Payloads {
    pub(crate) fn new(answer: Response<Incoming>, raw: bool) -> Payloads {
        Payloads { body: answer.into_body(), demux: (!raw).then(Demux::default) }
    }

    /// The next payload; `None` at the end.
    pub(crate) async fn next(&mut self) -> CliResult<Option<(Origin, Bytes)>> {
        loop {
            if let Some(demux) = &mut self.demux
                && let Some((origin, payload)) = demux.next().map_err(CliError::bad_response)?
            {
                return Ok(Some((origin, payload.freeze())));
            }
            let Some(frame) = self.body.frame().await else { return Ok(None) };
            let Ok(data) = frame.map_err(CliError::connection_lost)?.into_data() else { continue };
            match &mut self.demux {
                Some(demux) => demux.push(&data),
                None => return Ok(Some((Origin::Out, data))),
            }
        }
    }
}

/// Prints what a container has changed (`C`), added (`A`) and deleted (`D`).
pub(crate) async fn diff(client: &Client, container: &str) -> CliResult<()> {
    let path = format!("/containers/{}/changes", escape(container));
    // Without changes the answer is null.
    let changes: Option<Vec<Value>> = client.get(&path).await?;
    for change in changes.unwrap_or_default() {
        let kind = match number(&change, "/Kind") {
            0 => "C",
            1 => "A",
            _ => "D",
        };
        println!("{kind} {}", at(&change, "/Path"));
    }
    Ok(())
}

/// Prints the published ports of a container, or those of one of its ports.
pub(crate) async fn port(client: &Client, container: &str, port: Option<&str>) -> CliResult<()> {
    let inspected: Value = client.get(&format!("/containers/{}/json", escape(container))).await?;
    let lines = published(&inspected, port).map_err(CliError::usage)?;
    if lines.is_empty()
        && let Some(port) = port
    {
        let text = format!("Error: No public port '{port}' published for {container}");
        return Err(CliError::usage(text));
    }
    lines.iter().for_each(|line| println!("{line}"));
    Ok(())
}

/// `80/tcp -> 0.0.0.0:8080`, or with `port` only what it is published at.
fn published(container: &Value, port: Option<&str>) -> Result<Vec<String>, String> {
    let wanted = match port {
        None => None,
        Some(port) => {
            let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
            number.parse::<u16>().map_err(|e| format!("Error: invalid port ({number}): {e}"))?;
            Some(format!("{number}/{}", if protocol.is_empty() { "tcp" } else { protocol }))
        }
    };
    let mut lines = Vec::new();
    let ports = container.pointer("/NetworkSettings/Ports").and_then(Value::as_object);
    for (inside, bindings) in ports.into_iter().flatten() {
        for binding in bindings.as_array().into_iter().flatten() {
            let address = joined(at(binding, "/HostIp"), at(binding, "/HostPort"));
            match &wanted {
                None => lines.push(format!("{inside} -> {address}")),
                Some(wanted) if wanted == inside => lines.push(address),
                Some(_) => {}
            }
        }
    }
    lines.sort_by(|a, b| natural(a, b));
    Ok(lines)
}

/// Address and port. An IPv6 address is in brackets.
fn joined(address: &str, port: &str) -> String {
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn published_ports_are_sorted_and_selected() {
        let binding = |ip: &str, port: &str| json!({ "HostIp": ip, "HostPort": port });
        let ports = json!({
            "80/tcp": [binding("0.0.0.0", "8080"), binding("::", "8080")],
            "53/udp": [binding("0.0.0.0", "53")],
            "443/tcp": null,
        });
        let container = json!({ "NetworkSettings": { "Ports": ports } });
        let lines = |port| published(&container, port);
        let all = ["53/udp -> 0.0.0.0:53", "80/tcp -> 0.0.0.0:8080", "80/tcp -> [::]:8080"];
        assert_eq!(lines(None).unwrap(), all);
        assert_eq!(lines(Some("80")).unwrap(), ["0.0.0.0:8080", "[::]:8080"]);
        assert_eq!(lines(Some("53/udp")).unwrap(), ["0.0.0.0:53"]);
        assert!(lines(Some("53")).unwrap().is_empty() && lines(Some("http")).is_err());
    }

    #[test]
    fn sizes_are_those_written_and_all() {
        assert_eq!(sizes(&json!({})), "0B");
        let both = json!({ "SizeRw": 2000, "SizeRootFs": 4_260_000 });
        assert_eq!(sizes(&both), "2kB (virtual 4.26MB)");
    }
}
