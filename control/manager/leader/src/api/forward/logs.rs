//! Messages for logs of tasks between managers.

use shoal_model::{LogLine, LogOptions, LogSelector, Timestamp};
use shoal_rpc::{ForwardedLine, LogsRequest};

pub(super) fn request(of: &LogSelector, options: LogOptions) -> LogsRequest {
    let (service, tasks) = match of.clone() {
        LogSelector::Service(id) => (id, Vec::new()),
        LogSelector::Tasks(ids) => (String::new(), ids),
    };
    LogsRequest {
        tasks,
        service,
        follow: options.follow,
        stdout: options.stdout,
        stderr: options.stderr,
        tail: options.tail.map_or(-1, |n| i64::try_from(n).unwrap_or(i64::MAX)),
        since: options.since.map_or(0, |t| t.0),
    }
}

pub(super) fn selector(request: LogsRequest) -> LogSelector {
    match request.service.is_empty() {
        true => LogSelector::Tasks(request.tasks),
        false => LogSelector::Service(request.service),
    }
}

pub(super) fn options(request: &LogsRequest) -> LogOptions {
    LogOptions {
        stdout: request.stdout,
        stderr: request.stderr,
        follow: request.follow,
        tail: u64::try_from(request.tail).ok(),
        since: (request.since > 0).then_some(Timestamp(request.since)),
    }
}

fn forwarded(line: LogLine) -> ForwardedLine {
    ForwardedLine {
        node_id: line.node_id,
        line: Some(shoal_rpc::LogLine {
            task_id: line.task_id,
            stderr: line.stderr,
            time: line.time.0,
            line: line.line,
            attributes: line.attributes,
        }),
        lines: Vec::new(),
    }
}

pub(super) fn batch(lines: Vec<LogLine>) -> ForwardedLine {
    let lines = lines.into_iter().map(forwarded).collect();
    ForwardedLine { lines, ..ForwardedLine::default() }
}

/// Lines of one message.
pub(super) fn lines(forwarded: ForwardedLine) -> Vec<LogLine> {
    forwarded.lines.into_iter().filter_map(line).collect()
}

fn line(forwarded: ForwardedLine) -> Option<LogLine> {
    let line = forwarded.line?;
    Some(LogLine {
        task_id: line.task_id,
        node_id: forwarded.node_id,
        stderr: line.stderr,
        time: Timestamp(line.time),
        line: line.line,
        attributes: line.attributes,
    })
}
