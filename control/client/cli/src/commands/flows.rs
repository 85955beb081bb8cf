//! `flows`: connections and their verdicts, or the requests between services, live.
use super::{balancer::supported, requests};
use crate::{
    args::{Flows, Output},
    client::Client,
    error::{CliError, CliResult},
    lines::Lines,
    text::escape,
};
use chrono::{DateTime, Local};
use serde_json::json;
use shoal_model::{Flow, FlowEnd, FlowLine, Verdict, api::FlowOrigin};
use shoal_routes::PairFigures;
use std::{
    fmt::Write as _,
    io::{ErrorKind, IsTerminal as _, Write as _},
    time::Duration,
};
use tokio::time::{MissedTickBehavior, interval};

/// Pause between the lines of a pair: the time that the leader's figures cover.
const REQUESTS_INTERVAL: Duration = Duration::from_secs(10);
const TIME: &str = "%b %d %H:%M:%S%.3f";
/// Said at the start, so that nobody takes silence for the absence of traffic.
const UNSEEN: &str = "Connections to a task's own address are shown only if they are dropped. For \
    requests through a proxy, see --requests.";

pub(crate) async fn run(client: &Client, flows: Flows) -> CliResult<()> {
    if flows.requests {
        return watch_requests(client, &flows).await;
    }
    let mut lines = Lines::new(supported(client.stream(&path(&flows)).await)?);
    if std::io::stderr().is_terminal() {
        eprintln!("{UNSEEN}");
    }
    let mut left = flows.number.unwrap_or(u64::MAX);
    while left > 0 {
        let Some(line) = lines.next().await? else { break };
        let origin: FlowOrigin = serde_json::from_slice(&line).map_err(CliError::bad_response)?;
        let node = origin.node.map(|node| node.escape_debug().to_string());
        if let (Some(node), Some(reason)) = (&node, &origin.missing) {
            match reason.replace(char::is_control, " ").as_str() {
                "" => eprintln!("The flows of {node} are shown again"),
                reason => eprintln!("The flows of {node} are missing: {reason}"),
            }
            continue;
        }
        let flow: FlowLine = serde_json::from_slice(&line).map_err(CliError::bad_response)?;
        if matches!(flow, FlowLine::Flow(_)) {
            left -= 1;
        }
        let text = match (flows.output, node) {
            (Output::Json, _) => String::from_utf8_lossy(&line).into_owned(),
            (Output::Text, Some(node)) => format!("{} [{node}]\n", text(&flow)),
            (Output::Text, None) => text(&flow) + "\n",
        };
        if !print(&text)? {
            break;
        }
    }
    Ok(())
}

async fn watch_requests(client: &Client, flows: &Flows) -> CliResult<()> {
    let (mut left, mut said) = (flows.number.unwrap_or(u64::MAX), Vec::new());
    let wanted: Vec<&str> =
        flows.service.iter().flat_map(|s| s.split(',')).map(str::trim).collect();
    let is_shown = |pair: &&PairFigures| {
        let is_named = wanted.contains(&&*pair.caller) || wanted.contains(&&*pair.service);
        pair.now.rate > 0.0 && (wanted.is_empty() || is_named)
    };
    let mut ticks = interval(REQUESTS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while left > 0 {
        ticks.tick().await;
        let (overview, time) = (requests::overview(client, None).await?, Local::now());
        let gaps = requests::gaps(&overview);
        gaps.iter().filter(|gap| !said.contains(*gap)).for_each(|gap| eprintln!("{gap}"));
        said = gaps;
        for pair in overview.pairs.iter().filter(is_shown) {
            let line = match flows.output {
                Output::Json => {
                    let mut line = json!(pair);
                    line["TimeNano"] = time.timestamp_nanos_opt().into();
                    format!("{line}\n")
                }
                Output::Text => {
                    let [rate, errors, median, p99] = requests::cells(&pair.now);
                    format!(
                        "{} {} -> {} {rate} requests/s, {errors} errors, median {median}, p99 {p99}\n",
                        time.format(TIME),
                        pair.caller,
                        pair.service
                    )
                }
            };
            left -= 1;
            if !print(&line)? || left == 0 {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Returns false if the reader has closed the pipe: `shoal flows | head`.
fn print(text: &str) -> CliResult<bool> {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(e) if e.kind() == ErrorKind::BrokenPipe => Ok(false),
        written => written.map(|()| true).map_err(|e| CliError::io("cannot write", e)),
    }
}

fn path(flows: &Flows) -> String {
    let verdicts: Vec<_> = flows.verdict.iter().map(Verdict::to_string).collect();
    let ports: Vec<_> = flows.port.iter().map(u16::to_string).collect();
    let mut path = format!("/shoal/flows?sample={}&all={}", flows.sample, u8::from(!flows.local));
    for (name, values) in [
        ("service", &flows.service),
        ("verdict", &verdicts),
        ("port", &ports),
        ("protocol", &flows.protocol),
    ] {
        if !values.is_empty() {
            let _ = write!(path, "&{name}={}", escape(&values.join(",")));
        }
    }
    path
}

/// A line for people, in local time.
fn text(line: &FlowLine) -> String {
    match line {
        FlowLine::Lost { lost } => {
            format!("({lost} flows are missing here: there were too many at once)")
        }
        FlowLine::Flow(flow) => {
            let time = DateTime::from_timestamp_nanos(flow.time_nano.0).with_timezone(&Local);
            format!("{} {}", time.format(TIME), describe(flow))
        }
    }
}

fn describe(flow: &Flow) -> String {
    let (source, destination) = (end(&flow.source), end(&flow.destination));
    let mut text = format!("{source} -> {destination} {}", flow.protocol);
    let verdict = flow.verdict.as_str().to_uppercase();
    let _ = write!(text, " {verdict}");
    let task = flow.backend.as_ref().map(|task| match (&task.task, &task.node) {
        (Some(name), Some(node)) => format!("{name} on {node}"),
        (Some(name), None) => name.clone(),
        _ => "a removed task".to_owned(),
    });
    // Writing to a String cannot fail.
    let _ = match (task, flow.verdict, &flow.reason) {
        (Some(task), Verdict::Ejected, _) => write!(text, " {task}"),
        (Some(task), ..) => write!(text, " to {task}"),
        (None, _, Some(reason)) => write!(text, " ({reason}) at {}", flow.hook),
        (None, ..) => Ok(()),
    };
    if let Some(exit) = &flow.exit {
        let _ = write!(text, " via {exit}");
    }
    text
}

/// The most specific name that is known, with the port.
fn end(end: &FlowEnd) -> String {
    let node = end.node.as_ref().filter(|_| end.address.is_none());
    let name = end.task.as_ref().or(end.service.as_ref()).or(end.name.as_ref()).or(node);
    match (name, end.address, end.port) {
        (Some(name), _, 0) => name.clone(),
        (Some(name), _, port) => format!("{name}:{port}"),
        (None, Some(address), 0) => address.to_string(),
        (None, Some(address), port) => std::net::SocketAddr::new(address, port).to_string(),
        (None, None, _) => "?".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::Timestamp;

    fn flow(verdict: Verdict) -> Flow {
        let web = FlowEnd { address: Some([10, 0, 1, 2].into()), port: 80, ..FlowEnd::default() };
        Flow {
            time_nano: Timestamp(0),
            verdict,
            reason: None,
            hook: "container".into(),
            protocol: "tcp".into(),
            source: FlowEnd { task: Some("probe.1.a".into()), ..FlowEnd::default() },
            destination: FlowEnd { service: Some("web".into()), ..web },
            backend: None,
            exit: None,
        }
    }

    #[test]
    fn a_connection_is_shown_with_the_task_that_got_it() {
        let task = FlowEnd {
            task: Some("web.2.b".into()),
            node: Some("beta".into()),
            ..FlowEnd::default()
        };
        let flow = Flow { backend: Some(task), ..flow(Verdict::Forwarded) };
        assert_eq!(describe(&flow), "probe.1.a -> web:80 tcp FORWARDED to web.2.b on beta");
    }

    #[test]
    fn an_outbound_connection_is_shown_with_its_exit() {
        let flow = Flow { exit: Some("beta".into()), ..flow(Verdict::Forwarded) };
        assert!(describe(&flow).ends_with(" tcp FORWARDED via beta"));
    }

    #[test]
    fn a_drop_is_shown_with_its_reason() {
        let stranger =
            FlowEnd { address: Some([10, 0, 9, 9].into()), port: 7, ..FlowEnd::default() };
        let flow = Flow {
            reason: Some("other_network".into()),
            source: stranger,
            ..flow(Verdict::Dropped)
        };
        let expected = "10.0.9.9:7 -> web:80 tcp DROPPED (other_network) at container";
        assert_eq!(describe(&flow), expected);
    }
}
