//! The image that replaces every image of a project, and the override file that puts it in place.

use crate::{
    model::{Model, Port, Service},
    safety,
};
use serde_json::json;
use shoal_images::testimage::busybox_archive;
use std::{fs, path::Path};

pub(crate) const DIRECTORY: &str = "/.stand-in";
/// Container labels, with the names of the deployment and of the service.
pub(crate) const DEPLOYMENT_LABEL: &str = "stand-in.deployment";
pub(crate) const SERVICE_LABEL: &str = "stand-in.service";

pub(crate) const IMAGE: &str = "stand-in:1";
pub(crate) const BUSYBOX: &str = "/.stand-in/busybox";
const FUNCTIONS: &str = "/.stand-in/functions";
/// Keys that run the project's code, fetch an image, or reach beyond the host.
const REMOVED: &str =
    "build cgroup_parent command logging platform post_start pre_start pre_stop pull_policy";
/// So many projects publish these that they are renumbered. For other ports, projects take turns.
pub(crate) const POPULAR_PORTS: [&str; 5] = ["80", "443", "3000", "8000", "8080"];
/// Each job has a range of ports: first for the popular ones, and then one for each service, since
/// services may share a network namespace.
const FIRST_PORT: usize = 12_000;
const PORTS_PER_JOB: usize = 200;

pub(crate) fn image() -> anyhow::Result<Vec<u8>> {
    let busybox = shoal_tests::busybox()?;
    let program = fs::read(busybox)?;
    let files = [
        (&BUSYBOX[1..], &program[..], 0o755),
        (&FUNCTIONS[1..], include_bytes!("stand-in.sh"), 0o644),
    ];
    Ok(busybox_archive(busybox, IMAGE, &[], &files)?)
}

/// The stand-ins of one project.
pub(crate) struct StandIns<'a> {
    pub(crate) model: &'a Model,
    pub(crate) job: u16,
}

impl StandIns<'_> {
    /// A Compose file to lay over the project's. Another `release` replaces every container.
    pub(crate) fn override_file(&self, deployment: &str, release: u8) -> String {
        let mut file = "services:\n".to_owned();
        for (name, service) in &self.model.services {
            let labels = json!({ DEPLOYMENT_LABEL: deployment, SERVICE_LABEL: name });
            let mut lines = self.overrides(name, service);
            lines.push(format!("labels: {labels}"));
            lines.push(format!("environment: {{ STAND_IN_RELEASE: '{release}' }}"));
            file += &format!("  {}:\n    {}\n", json!(name), lines.join("\n    "));
        }
        file
    }

    fn overrides(&self, name: &str, service: &Service) -> Vec<String> {
        let mut lines = Vec::from_iter(REMOVED.split(' ').map(|key| format!("{key}: !reset null")));
        lines.push(format!("image: {IMAGE}"));
        lines.push(format!("entrypoint: {}", json!(self.entrypoint(name, service))));
        lines.push("stop_signal: SIGKILL".to_owned());
        if service.healthcheck.is_some() || self.model.awaits(name, "service_healthy") {
            let check = json!({
                "test": ["CMD", BUSYBOX, "true"],
                "interval": "1h",
                "start_period": "1m",
                "start_interval": "200ms",
            });
            lines.push(format!("healthcheck: !override {check}"));
        }
        // Only the real image knows its users' names.
        if service.user.replace("root", "").contains(char::is_alphabetic) {
            lines.push("user: '1000:1000'".to_owned());
        }
        if service.ports.iter().any(|port| POPULAR_PORTS.contains(&port.published.as_str())) {
            let ports = Vec::from_iter(service.ports.iter().map(|port| self.renumbered(port)));
            lines.push(format!("ports: !override {}", json!(ports)));
        }
        lines
    }

    fn entrypoint(&self, name: &str, service: &Service) -> Vec<String> {
        let runs_once = self.model.runs_once(name);
        let port = if runs_once { "once".to_owned() } else { self.listener(name).to_string() };
        // Read-only mounts are tried too: a write that succeeds there is a difference.
        let data = self.model.mounts(service).into_iter().filter(|mount| safety::is_data(mount));
        let targets = Vec::from_iter(data.map(|mount| quoted(&mount.target)));
        shell(&format!("start {} {port} {}", quoted(name), targets.join(" ")))
    }

    /// The command that prints the service's name once its container has written to its mounts.
    pub(crate) fn greeting(&self, service: &str) -> Vec<String> {
        shell(&format!("$bb nc 127.0.0.1 {} </dev/null", self.listener(service)))
    }

    /// The command that prints what a container of this service sees, and then `end`.
    pub(crate) fn probe(&self, service: &Service) -> Vec<String> {
        let mounts = self.model.mounts(service);
        let given = service.given_files();
        let mut unlisted = Vec::from_iter(service.tmpfs_targets());
        let others = mounts.iter().filter(|mount| !safety::is_data(mount));
        unlisted.extend(others.map(|mount| mount.target.clone()));
        let pruned = unlisted.iter().chain(&given);
        let pruned = String::from_iter(pruned.map(|p| format!(" -path {} -prune -o", quoted(p))));

        let mut lines = vec!["exec 2>/dev/null; variables; content $starts".to_owned()];
        let data = mounts.iter().filter(|mount| safety::is_data(mount));
        lines.extend(data.map(|mount| format!("tree {}{pruned}", quoted(&mount.target))));
        lines.extend(unlisted.iter().map(|path| format!("kind {}", quoted(path))));
        // Compose ignores the mode of a secret or a config, which a cluster applies.
        lines.extend(given.iter().map(|path| format!("content {}", quoted(path))));
        for other in self.model.services.keys().filter(|other| !self.model.runs_once(other)) {
            let port = self.listener(other);
            for name in self.model.names(other, service) {
                lines.push(format!("reach {} {} {port} &", quoted(other), quoted(name)));
            }
        }
        lines.push("wait; echo end".to_owned());
        shell(&lines.join("\n"))
    }

    fn renumbered(&self, port: &Port) -> Port {
        let mut port = port.clone();
        if let Some(index) = POPULAR_PORTS.iter().position(|popular| *popular == port.published) {
            port.published = self.port(index).to_string();
        }
        port
    }

    fn listener(&self, service: &str) -> usize {
        let index = self.model.services.keys().take_while(|name| *name != service).count();
        self.port(POPULAR_PORTS.len() + index)
    }

    fn port(&self, index: usize) -> usize {
        FIRST_PORT + usize::from(self.job) * PORTS_PER_JOB + index
    }
}

fn shell(script: &str) -> Vec<String> {
    [BUSYBOX, "sh", "-c", &format!(". {FUNCTIONS}; {script}")].map(str::to_owned).into()
}

fn quoted(word: impl AsRef<Path>) -> String {
    format!("'{}'", word.as_ref().to_string_lossy().replace('\'', r"'\''"))
}
