//! `lb inspect`: how services are balanced; `lb trace`: what the programs do with a connection.
use crate::{
    args::{LbCommand, Output},
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{escape, pretty, size, task_name},
};
use shoal_model::{BackendState, BalancedService, BalancedTask, ErrorCode, FlowTrace};

pub(crate) async fn run(client: &Client, command: LbCommand) -> CliResult<()> {
    match command {
        LbCommand::Inspect { services, all, output } => {
            inspect(client, services, all, output).await
        }
        LbCommand::Trace { from, to, protocol, established, output } => {
            let path = format!(
                "/shoal/trace?from={}&to={}&protocol={protocol}&established={}",
                escape(&from),
                escape(&to),
                u8::from(established)
            );
            let trace: FlowTrace = supported(client.get(&path).await)?;
            match output {
                Output::Json => println!("{}", pretty(&trace)),
                Output::Text => print!("{}", trace_text(&trace)),
            }
            Ok(())
        }
    }
}

/// Each program with its input and its steps.
fn trace_text(trace: &FlowTrace) -> String {
    let mut out = String::new();
    if let Some(frontend) = &trace.frontend {
        out.push_str(&format!("{frontend}\n"));
    }
    for stage in &trace.stages {
        out.push_str(&format!("{}: {}\n", stage.program, stage.given));
        stage.steps.iter().for_each(|step| out.push_str(&format!("  {step}\n")));
    }
    out + &format!("{}: {}\n", trace.node, trace.outcome)
}

async fn inspect(
    client: &Client,
    services: Vec<String>,
    all: bool,
    output: Output,
) -> CliResult<()> {
    let mut found: Vec<BalancedService> = Vec::new();
    for name in &services {
        found.push(supported(client.get(&format!("/shoal/balancer/{}", escape(name))).await)?);
    }
    match output {
        Output::Json => println!("{}", pretty(&found)),
        Output::Text => {
            let texts: Vec<String> = found.iter().map(|service| text(service, all)).collect();
            print!("{}", texts.join("\n"));
        }
    }
    Ok(())
}

/// Explains the error of a daemon that does not have a route of this command.
pub(crate) fn supported<T>(answer: CliResult<T>) -> CliResult<T> {
    match answer {
        Err(error) if error.is(ErrorCode::NoSuchRoute) => Err(CliError::usage(
            "the daemon does not support this command: it is Docker's or an older Shoal; \
                 upgrade it, or choose another with --host",
        )),
        other => other,
    }
}

fn text(service: &BalancedService, all: bool) -> String {
    let mut out = format!("Service: {} ({})\n", service.name, service.id);
    out.push_str(&format!("Algorithm: {}\n", service.algorithm));
    for (name, value) in &service.options {
        out.push_str(&format!(" {name}: {value}\n"));
    }
    for vip in &service.virtual_ips {
        out.push_str(&format!("Virtual IP: {} on {}\n", vip.address, vip.network));
    }
    for port in &service.ports {
        let (published, target) = (port.published, port.target);
        let only = if port.addresses.is_empty() { "" } else { ", only at " };
        let (protocol, at) = (&port.protocol, port.addresses.join(", "));
        out.push_str(&format!("Published port: {published} -> {target}/{protocol}{only}{at}\n"));
        for (task, share) in &port.shares {
            out.push_str(&format!(" {:5.1} % {}\n", share * 100.0, task_name(task)));
        }
    }
    let mut table = Table::new(&[
        "BACKEND",
        "NODE",
        "ADDRESS",
        "STATE",
        "ACTIVE",
        "TOTAL",
        "FAILED",
        "HANDSHAKE",
        "BYTES",
    ]);
    let (shown, out_of_use): (Vec<_>, Vec<_>) =
        service.backends.iter().partition(|task| all || task.state != BackendState::Out);
    shown.into_iter().for_each(|task| table.row(row(task)));
    out.push_str(&table.render());
    if !out_of_use.is_empty() {
        out.push_str(&format!(
            "{} more backends are out of service (shown by --all)\n",
            out_of_use.len()
        ));
    }
    out
}

fn row(task: &BalancedTask) -> Vec<String> {
    let dash = || "-".to_owned();
    let bytes = task.traffic.map(|t| t.received_bytes.saturating_add(t.sent_bytes));
    vec![
        task_name(&task.name),
        task.node.clone(),
        task.addresses.first().map_or_else(dash, ToString::to_string),
        task.state.as_str().to_owned(),
        task.active.to_string(),
        task.connections.to_string(),
        (task.refused + task.unanswered).to_string(),
        task.handshake_seconds.map_or_else(dash, |s| format!("{:.2}ms", s * 1e3)),
        bytes.map_or_else(dash, |n| size(i64::try_from(n).unwrap_or(i64::MAX))),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backends_out_of_service_are_counted_and_shown_only_with_all() {
        let task = |name: &str, state| BalancedTask {
            name: name.into(),
            state,
            ..BalancedTask::default()
        };
        let backends = vec![
            task("web.1.abcdefghijklmnopqrstuvwxy", BackendState::Serving),
            task("web.1.old", BackendState::Out),
        ];
        let service = BalancedService { backends, ..BalancedService::default() };
        let shown = text(&service, false);
        assert!(shown.contains("\nweb.1.abcdefghijkl "), "{shown}");
        assert!(!shown.contains("web.1.old"), "{shown}");
        assert!(
            shown.ends_with("\n1 more backends are out of service (shown by --all)\n"),
            "{shown}"
        );
        let all = text(&service, true);
        assert!(all.contains("\nweb.1.old ") && !all.contains("--all"), "{all}");
    }
}
