//! Objects in a form for people (`inspect --pretty`), line by line as Docker's client shows them.
//! Pure.
use crate::text::{ago, at, binary_size, list, number, title};
use chrono::{DateTime, Utc};
use serde_json::Value;
use shoal_common::durations::go;
use std::fmt::{Display, Write};

/// Lines of a text.
#[derive(Default)]
struct Lines(String);

impl Lines {
    fn put(&mut self, name: &str, value: impl Display) {
        // Writing to a String cannot fail.
        let _ = writeln!(self.0, "{name}{value}");
    }

    fn some(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.put(name, value);
        }
    }

    fn labels(&mut self, heading: &str, labels: Option<&Value>, mark: &str) {
        self.pairs(heading, labels, mark, "=");
    }

    fn pairs(&mut self, heading: &str, pairs: Option<&Value>, mark: &str, separator: &str) {
        let Some(pairs) = pairs.and_then(Value::as_object).filter(|p| !p.is_empty()) else {
            return;
        };
        self.put(heading, "");
        for (key, value) in pairs {
            match value.as_str().unwrap_or_default() {
                "" => self.put(mark, key),
                value => self.put(mark, format_args!("{key}{separator}{value}")),
            }
        }
    }
}

fn words(value: &Value, pointer: &str) -> String {
    let words: Vec<&str> = list(value, pointer).iter().filter_map(Value::as_str).collect();
    words.join(" ")
}

/// CPUs, from 10⁻⁹ CPUs.
fn cpus(nanos: i64) -> String {
    (nanos as f64 / 1e9).to_string()
}

/// A service. `networks` are the names of its networks.
pub(super) fn service(s: &Value, networks: &[String], now: DateTime<Utc>) -> String {
    let mut out = Lines::default();
    out.put("\nID:\t\t", at(s, "/ID"));
    out.put("Name:\t\t", at(s, "/Spec/Name"));
    out.labels("Labels:", s.pointer("/Spec/Labels"), " ");
    let mode = s.pointer("/Spec/Mode").unwrap_or(&Value::Null);
    if mode.get("Global").is_some() {
        out.put("Service Mode:", "\tGlobal");
    } else if mode.get("Replicated").is_some() {
        out.put("Service Mode:", "\tReplicated");
        out.put(" Replicas:\t", number(mode, "/Replicated/Replicas"));
    } else {
        out.put("Service Mode:", "");
    }
    if !at(s, "/UpdateStatus/State").is_empty() {
        out.put("UpdateStatus:", "");
        out.put(" State:\t\t", at(s, "/UpdateStatus/State"));
        let time = |pointer| Some(at(s, pointer)).filter(|t| !t.is_empty()).map(|t| ago(t, now));
        out.some(" Started:\t", &time("/UpdateStatus/StartedAt").unwrap_or_default());
        out.some(" Completed:\t", &time("/UpdateStatus/CompletedAt").unwrap_or_default());
        out.put(" Message:\t", at(s, "/UpdateStatus/Message"));
    }
    let template = &s["Spec"]["TaskTemplate"];
    placement(&mut out, template);
    update(&mut out, "Update", &s["Spec"]["UpdateConfig"]);
    update(&mut out, "Rollback", &s["Spec"]["RollbackConfig"]);
    container(&mut out, &template["ContainerSpec"]);
    log_driver(&mut out, &template["LogDriver"]);
    resources(&mut out, &template["Resources"]);
    if !networks.is_empty() {
        out.put("Networks: ", format_args!("{} ", networks.join(" ")));
    }
    out.put("Endpoint Mode:\t", at(s, "/Spec/EndpointSpec/Mode"));
    let ports = list(s, "/Endpoint/Ports");
    if !ports.is_empty() {
        out.put("Ports:", "");
    }
    for (index, port) in ports.iter().enumerate() {
        out.put(" PublishedPort = ", number(port, "/PublishedPort"));
        out.put("  Protocol = ", at(port, "/Protocol"));
        out.put("  TargetPort = ", number(port, "/TargetPort"));
        let end = if index + 1 == ports.len() { " " } else { "" };
        out.put("  PublishMode = ", format_args!("{}{end}", at(port, "/PublishMode")));
    }
    health(&mut out, &template["ContainerSpec"]["Healthcheck"]);
    out.put("", "");
    out.0
}

fn placement(out: &mut Lines, template: &Value) {
    out.put("Placement:", "");
    let constraints = words(template, "/Placement/Constraints");
    if !constraints.is_empty() {
        out.put(" Constraints:\t", format_args!("[{constraints}]"));
    }
    let spread = list(template, "/Placement/Preferences");
    let spread: Vec<String> =
        spread.iter().map(|p| format!("spread={}", at(p, "/Spread/SpreadDescriptor"))).collect();
    if !spread.is_empty() {
        out.put(" Preferences:   ", format_args!("[{}]", spread.join(" ")));
    }
    match number(template, "/Placement/MaxReplicas") {
        0 => {}
        max => out.put(" Max Replicas Per Node:   ", max),
    }
}

fn update(out: &mut Lines, kind: &str, config: &Value) {
    if config.is_null() {
        return;
    }
    out.put(&format!("{kind}Config:"), "");
    out.put(" Parallelism:\t", number(config, "/Parallelism"));
    if number(config, "/Delay") > 0 {
        out.put(" Delay:\t\t", go(number(config, "/Delay")));
    }
    out.put(" On failure:\t", at(config, "/FailureAction"));
    if number(config, "/Monitor") > 0 {
        out.put(" Monitoring Period: ", go(number(config, "/Monitor")));
    }
    out.put(" Max failure ratio: ", config["MaxFailureRatio"].as_f64().unwrap_or(0.0));
    let order = format!(" {kind} order:");
    out.put(&format!("{order:<20}"), at(config, "/Order"));
}

fn container(out: &mut Lines, container: &Value) {
    out.put("ContainerSpec:", "");
    out.put(" Image:\t\t", at(container, "/Image"));
    for (name, pointer) in [(" Args:\t\t", "/Args"), (" Env:\t\t", "/Env")] {
        match words(container, pointer) {
            words if words.is_empty() => {}
            words => out.put(name, format_args!("{words} ")),
        }
    }
    out.some(" Dir:\t\t", at(container, "/Dir"));
    if let Some(init) = container["Init"].as_bool() {
        out.put(" Init:\t\t", init);
    }
    out.some(" User: ", at(container, "/User"));
    let [added, dropped] = ["/CapabilityAdd", "/CapabilityDrop"]
        .map(|pointer| words(container, pointer).replace(' ', ", "));
    if !added.is_empty() || !dropped.is_empty() {
        out.put("Capabilities:", "");
        out.some(" Add: ", &added);
        out.some(" Drop: ", &dropped);
    }
    out.pairs("SysCtls:", container.get("Sysctls"), " ", ": ");
    let limits = |u| format!("{}:{}", number(u, "/Soft"), number(u, "/Hard"));
    let ulimits = list(container, "/Ulimits").iter();
    let ulimits: Value = ulimits.map(|u| (at(u, "/Name").to_owned(), limits(u))).collect();
    out.pairs("Ulimits:", Some(&ulimits), " ", ": ");
    let mounts = list(container, "/Mounts");
    if !mounts.is_empty() {
        out.put("Mounts:", "");
    }
    for mount in mounts {
        out.put(" Target:\t", at(mount, "/Target"));
        out.put("  Source:\t", at(mount, "/Source"));
        out.put("  ReadOnly:\t", mount["ReadOnly"].as_bool().unwrap_or(false));
        out.put("  Type:\t\t", at(mount, "/Type"));
    }
    for (heading, pointer, name) in
        [("Configs:", "/Configs", "/ConfigName"), ("Secrets:", "/Secrets", "/SecretName")]
    {
        let files = list(container, pointer);
        if !files.is_empty() {
            out.put(heading, "");
        }
        for file in files {
            out.put(" Target:\t", at(file, "/File/Name"));
            out.put("  Source:\t", at(file, name));
        }
    }
}

fn log_driver(out: &mut Lines, driver: &Value) {
    if driver.is_null() {
        return;
    }
    out.put("Log Driver:", "");
    out.some(" Name:\t\t", at(driver, "/Name"));
    out.pairs(" LogOpts:", driver.get("Options"), "  ", ":       ");
    out.put("", "");
}

fn resources(out: &mut Lines, resources: &Value) {
    if resources.is_null() {
        return;
    }
    out.put("Resources:", "");
    for (heading, pointer) in [(" Reservations:", "/Reservations"), (" Limits:", "/Limits")] {
        let amounts = resources.pointer(pointer).unwrap_or(&Value::Null);
        let (nanos, memory) = (number(amounts, "/NanoCPUs"), number(amounts, "/MemoryBytes"));
        let pids = number(amounts, "/Pids");
        if nanos > 0 || memory > 0 || pids > 0 {
            out.put(heading, "");
        }
        if nanos > 0 {
            out.put("  CPU:\t\t", cpus(nanos));
        }
        if memory > 0 {
            out.put("  Memory:\t", binary_size(memory));
        }
        if pids > 0 {
            out.put("  PIDs:\t\t", pids);
        }
    }
}

fn health(out: &mut Lines, check: &Value) {
    if check.is_null() {
        return;
    }
    out.put(" Healthcheck:", "");
    out.put("  Interval = ", go(number(check, "/Interval")));
    out.put("  Retries = ", number(check, "/Retries"));
    out.put("  StartPeriod =\t", go(number(check, "/StartPeriod")));
    out.put("  Timeout =\t", go(number(check, "/Timeout")));
    let words = list(check, "/Test");
    if !words.is_empty() {
        out.put("  Tests:", "");
    }
    for (index, word) in words.iter().enumerate() {
        let end = if index + 1 == words.len() { " " } else { "" };
        out.put("\t Test = ", format_args!("{}{end}", word.as_str().unwrap_or_default()));
    }
}

/// A node.
pub(super) fn node(n: &Value) -> String {
    let mut out = Lines::default();
    let description = &n["Description"];
    out.put("ID:\t\t\t", at(n, "/ID"));
    out.some("Name:\t\t\t", at(n, "/Spec/Name"));
    out.labels("Labels:", n.pointer("/Spec/Labels"), " - ");
    out.put("Hostname:              \t", at(description, "/Hostname"));
    out.put("Joined at:             \t", time(at(n, "/CreatedAt")));
    out.put("Status:", "");
    out.put(" State:\t\t\t", title(at(n, "/Status/State")));
    out.some(" Message:              \t", &title(at(n, "/Status/Message")));
    out.put(" Availability:         \t", title(at(n, "/Spec/Availability")));
    out.some(" Address:\t\t", at(n, "/Status/Addr"));
    if let Some(manager) = n.get("ManagerStatus").filter(|m| !m.is_null()) {
        out.put("Manager Status:", "");
        out.put(" Address:\t\t", at(manager, "/Addr"));
        out.put(" Raft Status:\t\t", title(at(manager, "/Reachability")));
        out.put(" Leader:\t\t", if manager["Leader"] == true { "Yes" } else { "No" });
    }
    out.put("Platform:", "");
    out.put(" Operating System:\t", at(description, "/Platform/OS"));
    out.put(" Architecture:\t\t", at(description, "/Platform/Architecture"));
    out.put("Resources:", "");
    out.put(" CPUs:\t\t\t", number(description, "/Resources/NanoCPUs") / 1_000_000_000);
    out.put(" Memory:\t\t", binary_size(number(description, "/Resources/MemoryBytes")));
    plugins(&mut out, list(description, "/Engine/Plugins"));
    out.put("Engine Version:\t\t", at(description, "/Engine/EngineVersion"));
    out.labels("Engine Labels:", description.pointer("/Engine/Labels"), " - ");
    let tls = &description["TLSInfo"];
    if !at(tls, "/TrustRoot").is_empty() {
        out.put("TLS Info:", "");
        out.put(" TrustRoot:", "");
        out.put("", at(tls, "/TrustRoot"));
        out.put(" Issuer Subject:\t", at(tls, "/CertIssuerSubject"));
        out.put(" Issuer Public Key:\t", at(tls, "/CertIssuerPublicKey"));
    }
    out.0
}

fn plugins(out: &mut Lines, plugins: &[Value]) {
    let mut kinds: Vec<&str> = plugins.iter().map(|p| at(p, "/Type")).collect();
    kinds.sort_unstable();
    kinds.dedup();
    if !kinds.is_empty() {
        out.put("Plugins:", "");
    }
    for kind in kinds {
        let names = plugins.iter().filter(|p| at(p, "/Type") == kind).map(|p| at(p, "/Name"));
        out.put(&format!(" {kind}:\t\t"), names.collect::<Vec<_>>().join(", "));
    }
}

/// A secret, or with `content` a config.
pub(super) fn dependency(one: &Value, content: Option<&str>) -> String {
    let mut out = Lines::default();
    // Docker aligns configs with tabs and secrets with blanks.
    let column = |name: &str| match content {
        None => format!("{name:<19}"),
        Some(_) if name.len() > 8 => format!("{name:<23}\t"),
        Some(_) => format!("{name}\t\t\t"),
    };
    out.put(if content.is_some() { "ID:\t\t\t" } else { "ID:              " }, at(one, "/ID"));
    out.put(&column("Name:"), at(one, "/Spec/Name"));
    out.labels("Labels:", one.pointer("/Spec/Labels"), " - ");
    if content.is_none() {
        out.put(&column("Driver:"), at(one, "/Spec/Driver/Name"));
    }
    out.put(&column("Created at:"), time(at(one, "/CreatedAt")));
    out.put(&column("Updated at:"), time(at(one, "/UpdatedAt")));
    if let Some(content) = content {
        out.put("Data:", "");
        out.put("", content);
    }
    out.0
}

/// As Go writes a time: `2023-11-14 22:13:20.5 +0000 utc`.
fn time(text: &str) -> String {
    let text = text.trim_end_matches('Z').replacen('T', " ", 1);
    if text.is_empty() { text } else { format!("{text} +0000 utc") }
}
