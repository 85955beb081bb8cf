//! `stack logs`. A service's stream has its tasks' lines as they arrive, so the past is read from each
//! task by itself and merged. Only one line of each is held.

use super::{label, labelled};
use crate::{
    args::LogLines,
    client::Client,
    commands::{
        PARALLEL,
        container::{Payloads, log_query, moment},
        service_logs::{LineFormat, Sources, line},
        task,
    },
    demux::Origin,
    error::{CliError, CliResult},
    output::put,
    text::at,
};
use bytes::{Bytes, BytesMut};
use chrono::{DateTime, TimeDelta, Utc};
use futures_util::{StreamExt, TryStreamExt, stream, stream::FuturesUnordered};
use serde_json::Value;
use std::{cell::Cell, collections::BTreeMap};

/// Each task takes a connection, and a manager serves 1,000 readers in all.
const MAX_TASKS: usize = 500;
/// A terminal's output is cut into lines of at most so many bytes.
const MAX_LINE: usize = 1 << 20;

type Time = DateTime<Utc>;

pub(super) async fn run(
    client: &Client,
    stack: &str,
    only: &[String],
    lines: LogLines,
    until: Option<&str>,
    format: LineFormat,
) -> CliResult<()> {
    let services = services(client, stack, only).await?;
    // The past ends, and following begins, at one moment of the cluster's clock.
    let end = match until {
        Some(given) => time_of(&moment(given)?),
        None if lines.follow => at(&client.get("/info").await?, "/SystemTime").parse().ok(),
        None => Some(Time::MAX_UTC),
    };
    let end = end.ok_or_else(|| CliError::usage("invalid value for --until"))?;
    let ids: Vec<String> = services.iter().map(|one| at(one, "/ID").to_owned()).collect();
    let mut tasks = task::find(client, "service", &ids, &[]).await?;
    tasks.retain(|task| !at(task, "/Status/ContainerStatus/ContainerID").is_empty());
    if tasks.len() > MAX_TASKS {
        let count = tasks.len();
        return Err(CliError::usage(format!(
            "{count} tasks have logs, and at most {MAX_TASKS} can be merged: name some services"
        )));
    }
    let (mut sources, has_gap) = (Sources::new(client), Cell::new(false));
    let mut print = async |Line { origin, text, .. }: Line| {
        let without_time = text.splitn(2, |byte| *byte == b' ').last().unwrap_or_default();
        let given = if lines.timestamps { &text[..] } else { without_time };
        let mut shown = line(&mut sources, &lines, format, 1, given).await?;
        shown.extend((!shown.ends_with(b"\n")).then_some(b'\n'));
        put(format.stream(origin), &shown)
    };

    let past = LogLines { follow: false, timestamps: true, ..lines.clone() };
    let mut readers = open(client, "tasks", &tasks, &past, &has_gap).await?;
    let (mut due, mut heads) = (Vec::from_iter(0..readers.len()), BTreeMap::new());
    loop {
        for index in due.drain(..) {
            let next = readers[index].next().await?.filter(|line| line.time <= end);
            heads.extend(next.map(|line| ((line.time, index), line)));
        }
        let Some(((_, index), oldest)) = heads.pop_first() else { break };
        print(oldest).await?;
        due.push(index);
    }
    drop(readers);

    if lines.follow {
        let since = Some((end + TimeDelta::nanoseconds(1)).to_rfc3339());
        let new = LogLines { follow: true, since, tail: "all".to_owned(), ..past };
        let readers = open(client, "services", &services, &new, &has_gap).await?;
        let mut waiting: FuturesUnordered<_> = readers.into_iter().map(Reader::with_next).collect();
        while let Some((next, reader)) = waiting.next().await {
            if let Some(next) = next? {
                print(next).await?;
                waiting.push(reader.with_next());
            }
        }
    }
    if has_gap.get() { Err(CliError::Silent(1)) } else { Ok(()) }
}

/// The services of a stack, or `only` those with these short or full names.
async fn services(client: &Client, stack: &str, only: &[String]) -> CliResult<Vec<Value>> {
    let mut all: Vec<Value> =
        client.get(&format!("/services?{}", labelled(&label(stack)?))).await?;
    if all.is_empty() {
        return Err(CliError::usage(format!("nothing found in stack: {stack}")));
    }
    let is = |one: &Value, name: &str| {
        [name, &format!("{stack}_{name}")].contains(&at(one, "/Spec/Name"))
    };
    if let Some(name) = only.iter().find(|name| !all.iter().any(|one| is(one, name))) {
        return Err(CliError::usage(format!("stack {stack} has no service {name}")));
    }
    all.retain(|one| only.is_empty() || only.iter().any(|name| is(one, name)));
    Ok(all)
}

/// The time of seconds since the epoch, with decimals.
fn time_of(seconds: &str) -> Option<Time> {
    let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, ""));
    Time::from_timestamp(whole.parse().ok()?, format!("{fraction:0<9.9}").parse().ok()?)
}

/// Opens the logs of tasks or services. Those that were removed meanwhile are left out.
async fn open<'a>(
    client: &Client,
    kind: &str,
    objects: &[Value],
    lines: &LogLines,
    has_gap: &'a Cell<bool>,
) -> CliResult<Vec<Reader<'a>>> {
    let query = &log_query(lines, None)?;
    let opened = stream::iter(objects).map(|object| async move {
        let template = object["Spec"].get("TaskTemplate").unwrap_or(&object["Spec"]);
        let tty = template["ContainerSpec"]["TTY"] == true;
        let path = format!("/{kind}/{}/logs?details=1&{query}", at(object, "/ID"));
        let payloads = match client.stream(&path).await {
            Err(error) if error.is_not_found() => return Ok(None),
            answer => Payloads::new(answer?, tty),
        };
        CliResult::Ok(Some(Reader { payloads, unread: tty.then(BytesMut::new), has_gap }))
    });
    let opened: Vec<_> = opened.buffered(PARALLEL).try_collect().await?;
    Ok(opened.into_iter().flatten().collect())
}

struct Line {
    time: Time,
    origin: Origin,
    /// With its time and details.
    text: Bytes,
}

struct Reader<'a> {
    payloads: Payloads,
    /// Only for a terminal, whose lines have no frames.
    unread: Option<BytesMut>,
    /// Set if the daemon says that lines are missing.
    has_gap: &'a Cell<bool>,
}

impl Reader<'_> {
    async fn with_next(mut self) -> (CliResult<Option<Line>>, Self) {
        (self.next().await, self)
    }

    async fn next(&mut self) -> CliResult<Option<Line>> {
        while let Some((origin, text)) = self.payload().await? {
            let word = text.split(|byte| *byte == b' ').next().unwrap_or_default();
            if let Ok(time) = String::from_utf8_lossy(word).parse() {
                return Ok(Some(Line { time, origin, text }));
            }
            // A node that is away must not hide the lines of the others.
            self.has_gap.set(true);
            put(Origin::Err, &text)?;
        }
        Ok(None)
    }

    async fn payload(&mut self) -> CliResult<Option<(Origin, Bytes)>> {
        let Some(unread) = &mut self.unread else { return self.payloads.next().await };
        while !unread.contains(&b'\n') && unread.len() < MAX_LINE {
            let Some((_, bytes)) = self.payloads.next().await? else { break };
            unread.extend_from_slice(&bytes);
        }
        let end = unread.iter().position(|byte| *byte == b'\n').map_or(unread.len(), |at| at + 1);
        Ok((end > 0).then(|| (Origin::Out, unread.split_to(end).freeze())))
    }
}
