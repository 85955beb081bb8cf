//! `events`.
use super::{container::moment, filters, inspect::template};
use crate::{
    args::Events,
    client::Client,
    error::CliResult,
    lines::Lines,
    text::{at, escape, number},
};
use chrono::{DateTime, Local, SecondsFormat, TimeZone};
use serde_json::Value;

pub(crate) async fn run(client: &Client, events: Events) -> CliResult<()> {
    let template = template(events.format.as_deref())?;
    let mut query = vec![filters(&events.filter)?];
    for (name, time) in [("since", &events.since), ("until", &events.until)] {
        if let Some(time) = time {
            query.push(format!("{name}={}", escape(&moment(time)?)));
        }
    }
    let answer = client.stream(&format!("/events?{}", query.join("&"))).await?;
    let mut lines = Lines::new(answer);
    while let Some(event) = lines.next_value().await? {
        match &template {
            None => println!("{}", line(&event, &Local)),
            Some(template) => println!("{}", template.render(&event)?),
        }
    }
    Ok(())
}

/// `TIME container start ID (image=busybox, name=web)`.
fn line(event: &Value, zone: &impl TimeZone) -> String {
    let time = DateTime::from_timestamp_nanos(number(event, "/timeNano")).with_timezone(zone);
    let time = time.to_rfc3339_opts(SecondsFormat::Nanos, true);
    let (kind, action, id) = (at(event, "/Type"), at(event, "/Action"), at(event, "/Actor/ID"));
    let attributes = event.pointer("/Actor/Attributes").and_then(Value::as_object);
    let attributes = attributes.into_iter().flatten();
    let attributes =
        attributes.map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
    let attributes = attributes.collect::<Vec<_>>().join(", ");
    let attributes = match attributes.as_str() {
        "" => String::new(),
        text => format!(" ({text})"),
    };
    format!("{time} {kind} {action} {id}{attributes}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::{FixedOffset, Utc};
    use serde_json::json;

    #[test]
    fn an_event_has_its_time_its_object_and_sorted_attributes() {
        let attributes = json!({ "name": "web", "image": "busybox" });
        let event = json!({
            "Type": "container",
            "Action": "start",
            "Actor": { "ID": "abc", "Attributes": attributes },
            "timeNano": 1_700_000_000_000_000_005_i64,
        });
        let text = "2023-11-14T22:13:20.000000005Z container start abc (image=busybox, name=web)";
        assert_eq!(line(&event, &Utc), text);
        let zone = FixedOffset::east_opt(3600).unwrap();
        let plain = json!({ "Type": "network", "Action": "create", "Actor": { "ID": "n" } });
        assert_eq!(line(&plain, &zone), "1970-01-01T01:00:00.000000000+01:00 network create n");
    }
}
