//! Reads the labels of readiness checks.
use crate::{OptionError, options::dns_label};
use serde::{Deserialize, Serialize};
use shoal_labels::{
    CHECK, CHECK_CLOSE, CHECK_INTERVAL, CHECK_SINGLE, CHECK_TIMEOUT, GROUP, SECOND_CHECK,
    SECOND_NAME, parse_flag, parse_time,
};
use std::time::Duration;

const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);
/// One failure withdraws a task, so a busy one gets more time than an interval.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);
/// Every node on the service's networks gets the label.
const MAX_PROBE_BYTES: usize = 1_024;
const MAX_CLOSED_PORTS: usize = 32;

const PROBE_FORMS: &str = "http:PORT/PATH, tcp:PORT or cmd:COMMAND, in at most 1024 bytes";
const PORT_FORMS: &str = "up to 32 ports separated by commas";
const NAME_FORMS: &str = "a name of up to 63 letters, digits, dashes and underscores";

/// Each label, and another one without which it has no effect.
const NEEDS: [[&str; 2]; 8] = [
    [CHECK_INTERVAL, CHECK],
    [CHECK_TIMEOUT, CHECK],
    [CHECK_CLOSE, CHECK],
    [CHECK_SINGLE, CHECK],
    [GROUP, CHECK],
    [SECOND_NAME, SECOND_CHECK],
    [SECOND_CHECK, SECOND_NAME],
    [SECOND_CHECK, CHECK],
];

/// A service's readiness checks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Checks {
    /// The check for the service's own name, ports and routes.
    pub probe: Probe,
    /// Time between the starts of two checks.
    pub interval: Duration,
    /// Time limit of one check.
    pub timeout: Duration,
    /// Ports whose connections are closed when a task is withdrawn.
    pub close: Vec<u16>,
    /// Whether only one task may pass.
    pub is_single: bool,
    /// The name under which it is balanced together with other services, in lower case.
    pub group: Option<String>,
    /// Another name, with its own check.
    pub second: Option<SecondName>,
}

/// A name for the tasks that pass another check.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SecondName {
    /// The DNS name.
    pub name: String,
    /// Its check.
    pub probe: Probe,
}

/// How a task is checked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Probe {
    /// A GET request must return a 2xx status.
    Http {
        /// The task's port.
        port: u16,
        /// The path and query.
        path: String,
    },
    /// This port must accept a connection.
    Tcp(u16),
    /// This program and its arguments must exit with 0.
    Command(Vec<String>),
}

impl Checks {
    /// Whether a healthy task may pass no check, like a replica beside a primary.
    pub fn expects_withdrawn_tasks(&self) -> bool {
        (self.is_single || self.group.is_some()) && self.second.is_none()
    }

    /// Reads the labels that `label` looks up. Returns `None` for a service without a check.
    ///
    /// # Errors
    /// With the first label that is invalid, or that lacks another.
    pub fn parse<'a>(
        label: &dyn Fn(&str) -> Option<&'a str>,
    ) -> Result<Option<Checks>, OptionError> {
        for [given, missing] in NEEDS {
            if label(given).is_some() && label(missing).is_none() {
                return Err(OptionError::Alone { label: given, missing });
            }
        }
        let Some(probe) = read(label, CHECK, PROBE_FORMS, Probe::parse)? else { return Ok(None) };
        let second_name = read(label, SECOND_NAME, NAME_FORMS, dns_label)?.map(str::to_owned);
        let second_probe = read(label, SECOND_CHECK, PROBE_FORMS, Probe::parse)?;
        let time = |name| label(name).map(|value| parse_time(name, value)).transpose();
        let is_single = label(CHECK_SINGLE).map(|value| parse_flag(CHECK_SINGLE, value));
        Ok(Some(Checks {
            probe,
            interval: time(CHECK_INTERVAL)?.unwrap_or(DEFAULT_INTERVAL),
            timeout: time(CHECK_TIMEOUT)?.unwrap_or(DEFAULT_TIMEOUT),
            close: read(label, CHECK_CLOSE, PORT_FORMS, ports)?.unwrap_or_default(),
            is_single: is_single.transpose()?.unwrap_or(false),
            group: read(label, GROUP, NAME_FORMS, dns_label)?.map(str::to_ascii_lowercase),
            second: second_name.zip(second_probe).map(|(name, probe)| SecondName { name, probe }),
        }))
    }
}

impl Probe {
    fn parse(text: &str) -> Option<Probe> {
        if text.len() > MAX_PROBE_BYTES {
            return None;
        }
        let (kind, rest) = text.split_once(':')?;
        let rest = rest.trim();
        match kind.to_ascii_lowercase().as_str() {
            "tcp" => port(rest).map(Probe::Tcp),
            "http" if rest.bytes().all(|byte| byte.is_ascii_graphic()) => {
                let (number, path) = rest.split_once('/').unwrap_or((rest, ""));
                Some(Probe::Http { port: port(number)?, path: format!("/{path}") })
            }
            "cmd" => command(rest).map(Probe::Command),
            _ => None,
        }
    }
}

/// As in a Dockerfile, a JSON list runs without a shell.
fn command(text: &str) -> Option<Vec<String>> {
    match serde_json::from_str::<Vec<String>>(text) {
        Ok(words) if words.is_empty() => None,
        Ok(words) => Some(words),
        Err(_) if text.is_empty() => None,
        Err(_) => Some(["/bin/sh", "-c", text].map(str::to_owned).into()),
    }
}

fn read<'a, T>(
    labels: &dyn Fn(&str) -> Option<&'a str>,
    label: &'static str,
    allowed: &'static str,
    parse: impl Fn(&'a str) -> Option<T>,
) -> Result<Option<T>, OptionError> {
    let Some(value) = labels(label) else { return Ok(None) };
    match parse(value.trim()) {
        None => Err(OptionError::Value { label, value: value.to_owned(), allowed }),
        parsed => Ok(parsed),
    }
}

fn port(text: &str) -> Option<u16> {
    text.trim().parse().ok().filter(|port| *port > 0)
}

fn ports(text: &str) -> Option<Vec<u16>> {
    let entries = text.split(',').filter(|entry| !entry.trim().is_empty());
    let ports: Vec<u16> = entries.map(port).collect::<Option<_>>()?;
    (1..=MAX_CLOSED_PORTS).contains(&ports.len()).then_some(ports)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads labels such as `check=tcp:1;check.single=true`.
    fn parse(labels: &str) -> Result<Option<Checks>, OptionError> {
        Checks::parse(&|name| {
            let name = name.strip_prefix("shoal.lb.")?;
            labels.split(';').find_map(|label| label.strip_prefix(name)?.strip_prefix('='))
        })
    }

    #[test]
    fn each_kind_of_check_is_read() {
        let command = |words: &[&str]| Probe::Command(words.iter().map(|w| (*w).into()).collect());
        for (text, expected) in [
            ("tcp:5432", Probe::Tcp(5432)),
            ("http:80", Probe::Http { port: 80, path: "/".into() }),
            ("http:80/replica?lag=1MB", Probe::Http { port: 80, path: "/replica?lag=1MB".into() }),
            ("cmd:[ -e /a ]", command(&["/bin/sh", "-c", "[ -e /a ]"])),
            (r#"cmd:["/app", "ready"]"#, command(&["/app", "ready"])),
        ] {
            assert_eq!(parse(&format!("check={text}")).unwrap().unwrap().probe, expected);
        }
        assert_eq!(parse(""), Ok(None));
    }

    #[test]
    fn other_case_and_empty_entries_change_nothing() {
        let clean = parse("check=http:80/A;check.close=1,2;group=db").unwrap();
        assert_eq!(parse("check=HTTP:80/A;check.close=1, 2,;group=DB"), Ok(clean));
    }

    #[test]
    fn an_invalid_label_is_rejected_with_its_cause() {
        for (labels, cause) in [
            ("check=8008/primary", "specify http:PORT/PATH"),
            ("check=http://db:8008/", "specify http:PORT/PATH"),
            ("check=http:80/a\r\nb", "specify http:PORT/PATH"),
            ("check=tcp:0", "tcp:PORT"),
            ("check=cmd: ", "cmd:COMMAND"),
            ("check=cmd:[]", "cmd:COMMAND"),
            ("check=tcp:1;check.interval=1ms", "from 100ms"),
            ("check=tcp:1;check.timeout=-1s", "from 100ms"),
            ("check=tcp:1;check.close=true", "ports separated by commas"),
            ("check=tcp:1;second-name=a.b;second-check=tcp:2", "63 letters"),
            ("check=tcp:1;second-name=a", "without shoal.lb.second-check"),
            ("group=db", "without shoal.lb.check"),
            ("check.single=true", "without shoal.lb.check"),
        ] {
            let error = parse(labels).unwrap_err().to_string();
            assert!(error.contains(cause), "{labels}: {error}");
        }
    }
}
