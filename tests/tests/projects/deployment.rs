//! One copy of a project on one side: its files, its client and its containers.

use crate::{
    hosts::{Hosts, Side, get, request},
    model::Model,
    project::Project,
    safety,
    stand_in::{DEPLOYMENT_LABEL, SERVICE_LABEL, StandIns},
    view::View,
};
use anyhow::{Context as _, ensure};
use serde::Deserialize;
use serde_json::json;
use shoal_tests::{Host, Node, Outcome, patiently, wait_for};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Ends a client that hangs, so that the other projects still run.
const CLIENT_TIMEOUT: &str = "10m";

const UP: [&str; 4] = ["up", "--detach", "--no-build", "--pull=never"];

pub(crate) struct Deployment<'a> {
    hosts: &'a Hosts,
    project: &'a Project,
    side: Side,
    /// Of the Compose project or the stack.
    name: String,
    /// The directory on the client's host that has the copy of the project.
    base: PathBuf,
}

/// The parts of a container, an exec or a volume that are read here.
#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct Object {
    id: String,
    name: String,
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Volumes {
    volumes: Vec<Object>,
}

impl<'a> Deployment<'a> {
    /// Copies the project to the side's client.
    pub(crate) fn new(hosts: &'a Hosts, project: &'a Project, side: Side) -> anyhow::Result<Self> {
        let name = format!("p{}{}", project.number, side.name());
        let base = Path::new("/srv").join(&name);
        let copy = hosts.path_on(hosts.client(side), &base);
        fs::create_dir(&copy)?;
        let mut cp = Command::new("cp");
        cp.args(["-R", "--preserve=mode"]).arg(&project.root).arg(copy.join("project"));
        Outcome::of(&mut cp)?.ok()?;
        Ok(Self { hosts, project, side, name, base })
    }

    /// Asks Compose what the project's own files mean on this side.
    pub(crate) fn model(&self) -> anyhow::Result<Model> {
        let printed = Outcome::of(self.docker_compose().args(["config", "--format", "json"]))?;
        ensure!(printed.status.success(), "{}", error_of(&printed));
        Ok(serde_json::from_str(&printed.stdout)?)
    }

    /// Creates what a project expects to exist: external networks and volumes, and devices.
    pub(crate) fn prepare(&self, model: &Model) -> anyhow::Result<()> {
        let driver = if self.side == Side::Compose { "bridge" } else { "overlay" };
        for network in model.networks.values().filter(|network| network.external) {
            let body = json!({ "Name": network.name, "Driver": driver, "Attachable": true });
            request(self.daemon(), "POST", "/networks/create", &body.to_string())?;
        }
        for volume in model.volumes.values().filter(|volume| volume.external) {
            let body = json!({ "Name": volume.name });
            request(self.daemon(), "POST", "/volumes/create", &body.to_string())?;
        }
        let devices = model.services.values().flat_map(|service| &service.devices);
        let devices = devices.map(|one| one.source.as_path()).filter(|one| one.starts_with("/dev"));
        let script = r#"mkdir -p "${path%/*}"; [ -e "$path" ] || cp -a /dev/null "$path""#;
        for_each_path(self.daemon(), script, devices.collect())
    }

    /// Edits the project as its author would: adds a file to each mounted directory, and changes
    /// each mounted file that no container writes.
    pub(crate) fn edit(&self, model: &Model) -> anyhow::Result<()> {
        let is_written = |path: &Path| {
            let mut writable = model.binds().filter(|one| !one.read_only && safety::is_data(one));
            writable.any(|bind| path.starts_with(&bind.source))
        };
        let is_editable = |path: &&Path| {
            let Ok(relative) = path.strip_prefix(self.base.join("project")) else { return false };
            let original = self.project.root.join(relative);
            original.is_dir() || original.is_file() && !is_written(path)
        };
        let sources = model.binds().map(|bind| bind.source.as_path()).filter(is_editable);
        let script = r#"[ ! -d "$path" ] || path=$path/added-by-the-author; echo >>"$path""#;
        for_each_path(self.host(), script, sources.collect())
    }

    pub(crate) fn set_release(&self, stand_ins: &StandIns<'_>, release: u8) -> anyhow::Result<()> {
        let path = self.hosts.path_on(self.host(), &self.override_file());
        Ok(fs::write(path, stand_ins.override_file(&self.name, release))?)
    }

    pub(crate) fn side(&self) -> Side {
        self.side
    }

    pub(crate) fn dry_run(&self) -> anyhow::Result<Outcome> {
        Outcome::of(self.stack_deploy().arg("--dry-run"))
    }

    pub(crate) fn up(&self) -> anyhow::Result<Outcome> {
        match self.side {
            Side::Compose => self.run_compose(&UP),
            Side::Node | Side::Outside => Outcome::of(&mut self.stack_deploy()),
        }
    }

    /// Deploys with this side's Compose, restarts, stops and starts the services, and returns the view.
    pub(crate) fn view_after_restarts(&self, stand_ins: &StandIns<'_>) -> anyhow::Result<View> {
        let model = stand_ins.model;
        // Compose does not wait for a step that it restarts, so the step's writes would be a race.
        let lasting = model.services.keys().filter(|service| !model.runs_once(service));
        let with_services =
            |verb| Vec::from_iter([verb].into_iter().chain(lasting.clone().map(String::as_str)));
        let mut view = View::default();
        for command in
            [UP.to_vec(), with_services("restart"), with_services("stop"), with_services("start")]
        {
            let outcome = self.run_compose(&command)?;
            ensure!(outcome.status.success(), "`{}` fails: {}", command[0], error_of(&outcome));
            view = self.view(stand_ins)?;
        }
        Ok(view)
    }

    /// Runs the probe in each container, after all of them have written to their mounts.
    pub(crate) fn view(&self, stand_ins: &StandIns<'_>) -> anyhow::Result<View> {
        let mut ready = Vec::new();
        for node in self.hosts.nodes(self.side) {
            for container in self.containers(node)? {
                let labels = container.labels.as_ref().context("a container has no labels")?;
                let service = labels.get(SERVICE_LABEL).context("a label is missing")?;
                if stand_ins.model.runs_once(service) {
                    continue;
                }
                let container = Ready { node, service: service.clone(), id: container.id };
                wait_for(&format!("the stand-in of {service}"), patiently(), || {
                    let answer = container.exec(&stand_ins.greeting(service))?;
                    ensure!(answer.trim() == service, "it answers {answer:?}");
                    Ok(())
                })?;
                ready.push(container);
            }
        }
        let mut view = View::default();
        for container in ready {
            let service = &stand_ins.model.services[&container.service];
            let mut output = container.exec(&stand_ins.probe(service))?;
            output = output.replace(&self.name, "PROJECT");
            // A container on the host's network has the host's name.
            output = output.replace(&format!("|HOSTNAME|{}", container.node.name()), "|HOSTNAME|");
            view.add(&container.service, &output)?;
        }
        Ok(view)
    }

    /// Removes the containers and all data, so that the next deployment starts from nothing.
    pub(crate) fn remove(&self, model: &Model) -> anyhow::Result<()> {
        // These fail if nothing was created. What matters is checked below.
        if self.side == Side::Compose {
            self.run_compose(&["down", "--volumes", "--timeout=0"])?;
        } else {
            let mut shoal = self.client(&self.hosts.shoal);
            Outcome::of(shoal.args(["stack", "rm", "--detach=false", &self.name]))?;
        }
        for network in model.networks.values() {
            delete(self.daemon(), &format!("/networks/{}", network.name))?;
        }
        let data = model.binds().filter(|bind| safety::is_data(bind));
        let mut paths = BTreeSet::from_iter(data.map(|bind| bind.source.as_path()));
        paths.insert(&self.base);
        let script = r#"rm -rf --one-file-system "$path""#;
        for node in self.hosts.nodes(self.side) {
            for Object { name, .. } in get::<Volumes>(node, "/volumes")?.volumes {
                if name.contains(&self.name) || model.volumes.values().any(|one| one.name == name) {
                    delete(node, &format!("/volumes/{name}?force=1"))?;
                }
            }
            for_each_path(node, script, paths.clone())?;
        }
        for_each_path(self.host(), script, paths)
    }

    fn containers(&self, node: &Node) -> anyhow::Result<Vec<Object>> {
        // {"label":["KEY=VALUE"]}
        let filters = format!("%7B%22label%22:%5B%22{DEPLOYMENT_LABEL}%3D{}%22%5D%7D", self.name);
        get(node, &format!("/containers/json?filters={filters}"))
    }

    fn docker_compose(&self) -> Command {
        let mut command = self.client(&self.hosts.compose);
        command.arg("--progress=quiet");
        self.with_project(command)
    }

    fn with_project(&self, mut command: Command) -> Command {
        command.args(["--project-name", &self.name]);
        command.args(self.project.files.iter().flat_map(|file| ["-f", file]));
        command
    }

    fn run_compose(&self, arguments: &[&str]) -> anyhow::Result<Outcome> {
        let mut command = if self.side == Side::Compose {
            self.docker_compose()
        } else {
            let mut shoal = self.client(&self.hosts.shoal);
            shoal.arg("compose");
            self.with_project(shoal)
        };
        Outcome::of(command.arg("-f").arg(self.override_file()).args(arguments))
    }

    fn stack_deploy(&self) -> Command {
        let mut command = self.client(&self.hosts.shoal);
        command.args(["stack", "deploy", "--resolve-image=never", "--timeout=90s", &self.name]);
        command.args(self.project.files.iter().flat_map(|file| ["-c", file]));
        command.arg("-c").arg(self.override_file());
        command
    }

    /// Runs a client in the project's directory. The project sees no variable of this process.
    fn client(&self, program: &Path) -> Command {
        let directory = self.base.join("project").join(&self.project.subdirectory);
        let directory = PathBuf::from_iter(&directory);
        let mut command = self.host().command("env");
        command.args(["--ignore-environment", "--chdir"]).arg(&directory);
        command.args(["PATH=/usr/bin", "HOME=/home/user"]);
        command.arg(format!("PWD={}", directory.display()));
        command.arg(format!("COMPOSE_PROJECT_NAME={}", self.name));
        command.arg(format!("DOCKER_HOST={}", self.daemon().docker_host()));
        command.args(["timeout", CLIENT_TIMEOUT]).arg(program);
        command
    }

    fn override_file(&self) -> PathBuf {
        self.base.with_extension("yml")
    }

    fn host(&self) -> &Host {
        self.hosts.client(self.side)
    }

    fn daemon(&self) -> &Node {
        &self.hosts.nodes(self.side)[0]
    }
}

/// A container whose stand-in has started.
struct Ready<'a> {
    node: &'a Node,
    id: String,
    service: String,
}

impl Ready<'_> {
    /// Uses the API, as a client would cost more than the command. A terminal's output has no frames.
    fn exec(&self, command: &[String]) -> anyhow::Result<String> {
        let body = json!({ "Cmd": command, "User": "0", "Tty": true, "AttachStdout": true });
        let path = format!("/containers/{}/exec", self.id);
        let created = request(self.node, "POST", &path, &body.to_string())?;
        let exec: Object = serde_json::from_str(&created)?;
        request(self.node, "POST", &format!("/exec/{}/start", exec.id), r#"{"Tty":true}"#)
    }
}

/// The end of what a client that failed has printed, without its remarks, on one line.
pub(crate) fn error_of(outcome: &Outcome) -> String {
    const LINES: usize = 3;
    const REMARKS: [&str; 7] = [
        "Warning: ",
        "level=warning",
        "Taking variables",
        "Ignoring unsupported",
        "would ignore these",
        "shows the cause",
        ": not deployed",
    ];
    let is_error = |line: &&str| !REMARKS.iter().any(|remark| line.contains(remark));
    let lines = Vec::from_iter(outcome.stderr.lines().filter(is_error).map(str::trim));
    lines[lines.len().saturating_sub(LINES)..].join(" ")
}

/// Deletes an object if it exists, as soon as nothing uses it.
fn delete(node: &Node, path: &str) -> anyhow::Result<()> {
    wait_for(&format!("the removal of {path}"), patiently(), || {
        let response = node.api("DELETE", path, "")?;
        ensure!(response.status < 300 || response.status == 404, "{}", response.body);
        Ok(())
    })
}

/// Runs a script for each `$path`. It runs on the host, where no path can mean one of the machine.
fn for_each_path(host: &Host, script: &str, paths: BTreeSet<&Path>) -> anyhow::Result<()> {
    if !paths.is_empty() {
        let script = format!("for path; do {script}; done");
        Outcome::of(host.command("sh").args(["-ec", &script, "sh"]).args(paths))?.ok()?;
    }
    Ok(())
}
