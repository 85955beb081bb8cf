//! From the facts about a host to the report and the exit code. Pure.
use serde::Serialize;
use shoal_decisions::{HostFacts, check_host};
use shoal_model::{Fault, Finding, OverlayPeer, Severity, Timestamp};
use shoal_network::ClosedPort;
use std::{collections::BTreeMap, fmt, path::PathBuf};

/// A row of the report.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Subject {
    Settings,
    Kernel,
    Disk,
    Clock,
    Network,
    Ports,
    Firewall,
    Docker,
    Builds,
}

impl Subject {
    /// Programs can rely on these names.
    const ALL: [(Subject, &'static str); 9] = [
        (Subject::Settings, "settings"),
        (Subject::Kernel, "kernel"),
        (Subject::Disk, "disk"),
        (Subject::Clock, "clock"),
        (Subject::Network, "network"),
        (Subject::Ports, "ports"),
        (Subject::Firewall, "firewall"),
        (Subject::Docker, "docker"),
        (Subject::Builds, "builds"),
    ];

    /// The row for a finding of [`check_host`].
    fn of(fault: Fault) -> Subject {
        match fault {
            Fault::HostUnsuitable => Subject::Kernel,
            Fault::DiskFull => Subject::Disk,
            Fault::ClockWrong => Subject::Clock,
            Fault::PortConflict => Subject::Ports,
            Fault::DockerPresent => Subject::Docker,
            _ => Subject::Network,
        }
    }
}

/// What was found on a host. The default is one without any fault.
#[derive(Default)]
pub(super) struct Facts {
    /// What `init` and `join` look at, too.
    pub(super) host: HostFacts,
    pub(super) settings_error: Option<String>,
    pub(super) tun_error: Option<String>,
    pub(super) has_open_socketcall: bool,
    pub(super) outdated_runc: Option<String>,
    /// The data root, and its kind of file system.
    pub(super) unfit_disk: Option<(PathBuf, &'static str)>,
    pub(super) clock_runs_free: bool,
    pub(super) address_error: Option<String>,
    pub(super) closed: Vec<ClosedPort>,
    /// The paths to other nodes, if the host is in a cluster.
    pub(super) paths: Vec<OverlayPeer>,
    skipped: BTreeMap<Subject, String>,
}

impl Facts {
    /// Notes why a subject could not be checked, or not all of it.
    pub(super) fn skip(&mut self, subject: Subject, why: impl Into<String>) {
        self.skipped.insert(subject, why.into());
    }

    fn findings(&self) -> Vec<(Subject, Finding)> {
        let shared = check_host(&self.host, Timestamp::default()).findings;
        let mut found = Vec::from_iter(shared.into_iter().map(|one| (Subject::of(one.fault), one)));
        let mut add = |subject, severity, fault, what, remedy: &str| {
            let (object, remedy) = (format!("node {}", self.host.hostname), remedy.to_owned());
            found.push((subject, Finding { severity, fault, object, what, since: None, remedy }));
        };
        if let Some(error) = self.settings_error.clone() {
            let remedy = "fix this, or the daemon will not start";
            add(Subject::Settings, Severity::Critical, Fault::HostUnsuitable, error, remedy);
        }
        if let Some(error) = &self.tun_error {
            let what = format!("the overlay cannot open /dev/net/tun: {error}");
            let remedy = "load the kernel's module: `modprobe tun`";
            add(Subject::Kernel, Severity::Warning, Fault::HostUnsuitable, what, remedy);
        }
        if self.has_open_socketcall {
            let what = "without AppArmor, containers can use 32-bit system calls to open AF_ALG \
                and AF_VSOCK sockets, which reach the kernel's crypto API and the hypervisor";
            let remedy = "if you run untrusted images, install and enable AppArmor, or boot Linux \
                6.7 or newer with ia32_emulation=0, which disables all 32-bit programs";
            add(Subject::Kernel, Severity::Notice, Fault::HostUnsuitable, what.to_owned(), remedy);
        }
        // Only a notice, because a distribution may have backported the fixes.
        if let Some(version) = &self.outdated_runc {
            let what = format!(
                "builds use this host's runc {version}, which may let a Dockerfile or base image \
                 escape to the host (CVE-2025-31133, CVE-2025-52565, CVE-2025-52881)"
            );
            let remedy = "install a current runc, or build only what you trust; containers and \
                services do not use runc";
            add(Subject::Builds, Severity::Notice, Fault::HostUnsuitable, what, remedy);
        }
        if let Some((path, kind)) = &self.unfit_disk {
            let what = format!("{} is on {kind}, where containers cannot write", path.display());
            let remedy = "mount a local disk there, or set another directory with \"data-root\" in daemon.json";
            add(Subject::Disk, Severity::Critical, Fault::HostUnsuitable, what, remedy);
        }
        // A hypervisor may keep the clock right without the kernel's knowledge.
        if self.clock_runs_free {
            let what = "no time service corrects the clock".to_owned();
            let remedy = "run systemd-timesyncd or chrony, since certificates need the right time";
            add(Subject::Clock, Severity::Notice, Fault::ClockWrong, what, remedy);
        }
        if let Some(error) = self.address_error.clone() {
            let remedy = "check the addresses; --advertise-addr sets this host's address, here \
                and for init or join";
            add(Subject::Network, Severity::Critical, Fault::HostUnsuitable, error, remedy);
        }
        for ClosedPort { port, manager, command } in &self.closed {
            // The operator may have opened the port to the other nodes alone.
            let (severity, whom, when) = match manager {
                Some(manager) => (Severity::Warning, format!("the manager at {manager}"), ""),
                None => (Severity::Notice, "unknown hosts".into(), "unless it admits all nodes, "),
            };
            let what = format!("the firewall closes {port} to {whom}");
            let remedy = format!("{when}open the port: {command}");
            add(Subject::Firewall, severity, Fault::PortBlocked, what, &remedy);
        }
        found
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Report {
    hostname: String,
    verdict: Verdict,
    checks: Vec<Check>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    paths: Vec<OverlayPeer>,
}

/// The numbers are the exit codes. The first two mean what they mean for `shoal status`.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Verdict {
    Ready = 0,
    NotReady = 1,
    Incomplete = 2,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    name: &'static str,
    findings: Vec<Finding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_checked: Option<String>,
}

impl Report {
    pub(super) fn new(mut facts: Facts) -> Report {
        let found = facts.findings();
        let verdict = match found.iter().any(|(_, one)| one.severity != Severity::Notice) {
            true => Verdict::NotReady,
            false if facts.skipped.is_empty() => Verdict::Ready,
            false => Verdict::Incomplete,
        };
        let checks = Subject::ALL.map(|(subject, name)| {
            let own = found.iter().filter(|(of, _)| *of == subject).map(|(_, one)| one.clone());
            Check { name, findings: own.collect(), not_checked: facts.skipped.remove(&subject) }
        });
        Report { hostname: facts.host.hostname, verdict, checks: checks.into(), paths: facts.paths }
    }

    pub(super) fn exit_code(&self) -> u8 {
        self.verdict as u8
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Check { name, findings, not_checked } in &self.checks {
            let found = findings.iter().flat_map(|Finding { severity, what, remedy, .. }| {
                let severity = severity.as_str().to_uppercase();
                [format!("{severity}: {what}"), format!("  What to do: {remedy}")]
            });
            let lines = found.chain(not_checked.iter().map(|why| format!("not checked: {why}")));
            // An error may quote a file or another host, which must not move the terminal's cursor.
            let mut lines = lines.map(|line| line.replace(char::is_control, " "));
            writeln!(f, "{name:<10}{}", lines.next().as_deref().unwrap_or("ok"))?;
            lines.try_for_each(|line| writeln!(f, "{:<10}{line}", ""))?;
        }
        for peer in &self.paths {
            let line = format!("to {}: {}", peer.node, peer.path_summary());
            writeln!(f, "{:<10}{}", "path", line.replace(char::is_control, " "))?;
        }
        let verdict = match self.verdict {
            Verdict::Ready => "is ready to be a node",
            Verdict::NotReady => "is not ready to be a node",
            Verdict::Incomplete => "shows no problems, but not everything was checked",
        };
        writeln!(f, "\n{} {verdict}.", self.hostname)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_decisions::{DockerPresence, ManagerProbe};

    fn report(edit: impl FnOnce(&mut Facts)) -> Report {
        let mut facts = Facts::default();
        facts.host.subnet_size = 24;
        edit(&mut facts);
        Report::new(facts)
    }

    fn manager(error: Option<&str>, clock_ahead_seconds: Option<i64>) -> Vec<ManagerProbe> {
        let addr = ([192, 0, 2, 1], 2377).into();
        vec![ManagerProbe { addr, error: error.map(str::to_owned), clock_ahead_seconds }]
    }

    #[test]
    fn each_fault_is_in_its_row_and_only_a_notice_leaves_the_host_ready() {
        type Case = (fn(&mut Facts), &'static str, u8);
        let cases: [Case; 13] = [
            (|f| f.outdated_runc = Some("1.1.5".into()), "builds", 0),
            (|f| f.settings_error = Some("unknown key".into()), "settings", 1),
            (|f| f.host.missing_controllers.push("memory".into()), "kernel", 1),
            (|f| f.tun_error = Some("no such file".into()), "kernel", 1),
            (|f| f.has_open_socketcall = true, "kernel", 0),
            (|f| f.unfit_disk = Some(("/data".into(), "NFS")), "disk", 1),
            (|f| f.clock_runs_free = true, "clock", 0),
            (|f| f.host.managers = manager(None, Some(3_600)), "clock", 1),
            (|f| f.host.managers = manager(Some("refused"), None), "network", 1),
            (|f| f.address_error = Some("two addresses".into()), "network", 1),
            (|f| f.host.busy_ports.push("2377/tcp".into()), "ports", 1),
            (|f| f.host.docker = DockerPresence::Engine, "docker", 0),
            (|f| f.host.docker = DockerPresence::Swarm, "docker", 1),
        ];
        for (edit, row, code) in cases {
            let report = report(edit);
            let rows = report.checks.iter().filter(|check| !check.findings.is_empty());
            assert_eq!(Vec::from_iter(rows.map(|check| check.name)), [row], "{report}");
            assert_eq!(report.exit_code(), code, "{report}");
        }
    }

    #[test]
    fn what_was_not_checked_is_not_ok_and_hides_no_fault() {
        let skipped = report(|facts| facts.skip(Subject::Kernel, "no root"));
        assert!(skipped.to_string().starts_with("settings  ok\nkernel    not checked: no root\n"));
        let faulty = report(|facts| {
            facts.skip(Subject::Kernel, "no root");
            facts.host.missing.push(("too\x1bold".into(), "upgrade".into()));
        });
        let rows =
            "CRITICAL: too old\n            What to do: upgrade\n          not checked: no root";
        assert!(faulty.to_string().contains(rows), "{faulty}");
        assert_eq!([report(|_| {}), faulty, skipped].map(|one| one.exit_code()), [0, 1, 2]);
    }
}
