//! Takes the steps of a plan.

use super::{
    plan::{Content, Move, Step},
    service::{Stage, at_stage, constrained, is_stopped, restarted, stopped, stopped_at},
    side::Side,
};
use crate::{
    client::Client,
    commands::{archive, file_ids, query},
    credentials::Credentials,
    demux::{Demux, Origin},
    error::{CliError, CliResult},
    sequence::in_sequence,
    text::{at, escape, list, number},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures_util::StreamExt;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fs, io,
    time::{Duration, Instant},
};
use tokio::{io::AsyncReadExt, time::sleep};

/// Interval between two looks at tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long all tasks have to run before a service takes over.
const STEADY: Duration = Duration::from_secs(3);
/// Time in which a node reports a new volume to the managers.
const REPORT_TIME: Duration = Duration::from_secs(10);
/// States of tasks that do not run any more.
const ENDED: [&str; 6] = ["complete", "shutdown", "failed", "rejected", "orphaned", "remove"];
/// Largest content of a secret that is read from a container; managers accept 500 kB.
const MAX_SECRET: usize = 1 << 20;

/// Both sides of a move.
pub(crate) struct Changes<'a> {
    pub(crate) here: &'a Client,
    /// Docker's daemons, in the order of the plan's.
    pub(crate) docker: &'a [Client],
    /// For the tasks of one service to start or to end.
    pub(crate) timeout: Duration,
}

impl Changes<'_> {
    /// Takes one step.
    pub(crate) async fn make(&self, step: &Step) -> CliResult<()> {
        match step {
            Step::Volume(request) => self.create("volumes", request).await,
            Step::Network(request) => self.create("networks", request).await,
            Step::Config(spec) => self.create("configs", spec).await,
            Step::Secret { spec, content } => {
                let content = BASE64_STANDARD.encode(self.content(content).await?);
                let request = json!({
                    "Name": spec["Name"],
                    "Labels": spec["Labels"],
                    "Templating": spec["Templating"],
                    "Data": content,
                });
                self.create("secrets", &request).await
            }
            Step::Labels { node, labels } => in_sequence(|| self.label(node, labels)).await,
            Step::Image { name, daemon } => self.copy_image(name, &self.docker[*daemon]).await,
            Step::Service(moved) => self.service(moved).await,
        }
    }

    async fn create(&self, kind: &str, request: &Value) -> CliResult<()> {
        self.here.post(&format!("/{kind}/create"), request).await.map(drop)
    }

    async fn label(&self, node: &str, labels: &BTreeMap<String, String>) -> CliResult<()> {
        let node: Value = self.here.get(&format!("/nodes/{}", escape(node))).await?;
        let mut spec = node["Spec"].clone();
        for (key, value) in labels {
            spec["Labels"][key] = value.as_str().into();
        }
        let (id, version) = (at(&node, "/ID"), number(&node, "/Version/Index"));
        let path = format!("/nodes/{id}/update?version={version}");
        self.here.post(&path, &spec).await.map(drop)
    }

    async fn content(&self, content: &Content) -> CliResult<Vec<u8>> {
        match content {
            Content::File(file) => {
                fs::read(file).map_err(|e| CliError::io(format!("read {}", file.display()), e))
            }
            Content::Container { daemon, container, path } => {
                read_file(&self.docker[*daemon], container, path).await
            }
        }
    }

    /// Sends an image from Docker to this node. Other nodes get it from here.
    async fn copy_image(&self, name: &str, docker: &Client) -> CliResult<()> {
        let saved = docker.stream(&format!("/images/{}/get", escape(name))).await?;
        let chunks = saved.into_body().into_data_stream();
        let chunks = chunks.map(|chunk| chunk.map_err(io::Error::other));
        archive::load(self.here, chunks).await
    }

    async fn service(&self, moved: &Move) -> CliResult<()> {
        if moved.present == Some(Stage::Settled) {
            return self.stop(moved).await;
        }
        self.check_data(moved).await?;
        if moved.shared.is_empty() {
            self.start(moved).await?;
            return if moved.stops { self.stop(moved).await } else { Ok(()) };
        }
        // Also if Docker's service is stopped already: its tasks may still be ending.
        let moved_over = match self.stop(moved).await {
            Ok(()) => self.start(moved).await,
            failed => failed,
        };
        if moved_over.is_err() {
            self.return_to_docker(moved).await?;
        }
        moved_over
    }

    /// Checks that Docker's tasks are still where the plan has them, and waits until the scheduler
    /// here knows the volumes of this node.
    async fn check_data(&self, moved: &Move) -> CliResult<()> {
        if moved.data.places.is_empty() {
            return Ok(());
        }
        let (docker, service) = self.in_docker(moved).await?;
        let filter = query(&json!({ "service": { &moved.id: true } }));
        let mut swarm = Side { nodes: docker.get("/nodes").await?, ..Side::default() };
        swarm.set_tasks(docker.get(&format!("/tasks?{filter}")).await?);
        if !swarm.places(&service).is_subset(&moved.data.places) {
            return Err(CliError::usage(
                "its tasks in Docker have moved to other nodes in the meantime",
            ));
        }
        let began = Instant::now();
        loop {
            let known: BTreeMap<String, Vec<String>> = self.here.get("/shoal/volumes").await?;
            let is_known = |(host, name): &(String, String)| {
                known.get(host).is_some_and(|names| names.contains(name))
            };
            // Nodes do not report the volumes of file servers.
            if moved.data.volumes.iter().all(is_known) || began.elapsed() >= REPORT_TIME {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes a service here, and then starts Docker's again. They must not run at the same time.
    async fn return_to_docker(&self, moved: &Move) -> CliResult<()> {
        match self.inspect(&moved.name).await {
            Ok(service) => {
                let id = at(&service, "/ID");
                self.update(id, &stopped(&service["Spec"])).await?;
                self.wait_for_end(self.here, id).await?;
                self.here.delete(&format!("/services/{id}")).await?;
            }
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
        let restart = |service: &Value| restarted(&service["Spec"]);
        in_sequence(|| self.update_docker(moved, restart)).await
    }

    /// Starts a service here, and gives it its ports when its tasks run.
    async fn start(&self, moved: &Move) -> CliResult<()> {
        let spec = file_ids::set(moved.spec.clone(), &file_ids::read(self.here).await?);
        let first = if moved.staged() { Stage::Starting } else { Stage::Unconfirmed };
        let held = constrained(&spec, &moved.data.constraints);
        let starting = at_stage(&held, first, &moved.temporary);
        let id = match moved.present {
            None => {
                let image = at(&spec, "/TaskTemplate/ContainerSpec/Image");
                let login = Credentials::new(self.here.settings()).header_for(image)?;
                let path = "/services/create";
                let answer = self.here.post_with(path, &starting, login.as_deref()).await?;
                for warning in list(&answer, "/Warnings").iter().filter_map(Value::as_str) {
                    eprintln!("  {warning}");
                }
                at(&answer, "/ID").to_owned()
            }
            Some(_) => {
                let present = self.inspect(&moved.name).await?;
                // A service that has its ports already keeps them.
                if is_stopped(&present["Spec"]) || !moved.staged() {
                    self.update(at(&present, "/ID"), &starting).await?;
                }
                at(&present, "/ID").to_owned()
            }
        };
        self.wait_for_tasks(&id).await?;
        if moved.staged() {
            self.update(&id, &at_stage(&held, Stage::Publishing, &[])).await?;
            self.wait_for_tasks(&id).await?;
        }
        self.update(&id, &spec).await
    }

    async fn inspect(&self, service: &str) -> CliResult<Value> {
        self.here.get(&format!("/services/{}", escape(service))).await
    }

    async fn update(&self, id: &str, spec: &Value) -> CliResult<()> {
        in_sequence(|| async {
            let version = number(&self.inspect(id).await?, "/Version/Index");
            self.here
                .post(&format!("/services/{id}/update?version={version}"), spec)
                .await
                .map(drop)
        })
        .await
    }

    /// Waits until all tasks of a service here have run for a while, and no update is in progress.
    async fn wait_for_tasks(&self, id: &str) -> CliResult<()> {
        let filter = query(&json!({ "id": { id: true } }));
        let (began, mut since) = (Instant::now(), None);
        loop {
            let found: Vec<Value> =
                self.here.get(&format!("/services?status=true&{filter}")).await?;
            let service = found.first().unwrap_or(&Value::Null);
            let [running, wanted] = ["/ServiceStatus/RunningTasks", "/ServiceStatus/DesiredTasks"]
                .map(|pointer| number(service, pointer));
            let update = at(service, "/UpdateStatus/State");
            if running < wanted || update == "updating" {
                since = None;
            } else if since.get_or_insert_with(Instant::now).elapsed() >= STEADY {
                return Ok(());
            }
            if began.elapsed() >= self.timeout || update == "paused" {
                return Err(CliError::usage(format!(
                    "only {running} of {wanted} tasks run here: see `shoal service ps {id}`"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops Docker's service, and waits until its tasks have ended.
    async fn stop(&self, moved: &Move) -> CliResult<()> {
        let (docker, service) = self.in_docker(moved).await?;
        if !is_stopped(&service["Spec"]) {
            let stop = |service: &Value| stopped_at(service, &moved.data.places);
            in_sequence(|| self.update_docker(moved, stop)).await?;
        }
        self.wait_for_end(docker, &moved.id).await
    }

    async fn wait_for_end(&self, client: &Client, id: &str) -> CliResult<()> {
        let filter = query(&json!({ "service": { id: true } }));
        let began = Instant::now();
        loop {
            let tasks: Vec<Value> = client.get(&format!("/tasks?{filter}")).await?;
            let left = tasks.iter().filter(|task| !ENDED.contains(&at(task, "/Status/State")));
            let left = left.count();
            if left == 0 {
                return Ok(());
            }
            if began.elapsed() >= self.timeout {
                return Err(CliError::usage(format!("{left} tasks of service {id} still run")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Gives Docker's service the specification that `change` makes of the service.
    async fn update_docker(&self, moved: &Move, change: impl Fn(&Value) -> Value) -> CliResult<()> {
        let (docker, service) = self.in_docker(moved).await?;
        let version = number(&service, "/Version/Index");
        let path = format!("/services/{}/update?version={version}", moved.id);
        docker.post(&path, &change(&service)).await.map(drop)
    }

    /// A manager of Docker's swarm, and the service as it is there.
    async fn in_docker(&self, moved: &Move) -> CliResult<(&Client, Value)> {
        let mut refusal = CliError::usage("no manager of Docker's swarm is known");
        for docker in self.docker {
            match docker.get(&format!("/services/{}", moved.id)).await {
                Ok(service) => return Ok((docker, service)),
                // Workers refuse it.
                Err(error) => refusal = error,
            }
        }
        Err(refusal)
    }
}

/// Reads a file in a container with the container's own `cat`: the API copies no files that are
/// mounted from memory, as secrets are.
async fn read_file(docker: &Client, container: &str, path: &str) -> CliResult<Vec<u8>> {
    let request = json!({ "AttachStdout": true, "AttachStderr": true, "Cmd": ["cat", path] });
    let exec: Value = docker.post_json(&format!("/containers/{container}/exec"), &request).await?;
    let id = at(&exec, "/Id");
    let start = json!({ "Detach": false, "Tty": false });
    let mut stream = docker.hijack(&format!("/exec/{id}/start"), &start).await?;
    let failed = |e: io::Error| CliError::io(format!("read {path} in container {container}"), e);
    let (mut demux, mut buffer) = (Demux::default(), vec![0; 16 << 10]);
    let (mut content, mut errors) = (Vec::new(), Vec::new());
    loop {
        let n = stream.read(&mut buffer).await.map_err(failed)?;
        demux.push(&buffer[..n]);
        while let Some((origin, payload)) = demux.next().map_err(CliError::bad_response)? {
            let to = if origin == Origin::Out { &mut content } else { &mut errors };
            to.extend_from_slice(&payload);
        }
        if n == 0 || content.len() > MAX_SECRET {
            break;
        }
    }
    let ended: Value = docker.get(&format!("/exec/{id}/json")).await?;
    match number(&ended, "/ExitCode") {
        0 if content.len() <= MAX_SECRET => Ok(content),
        _ => {
            let reason = String::from_utf8_lossy(&errors).trim().to_owned();
            let advice = "specify the content with --secret NAME=FILE";
            Err(failed(io::Error::other(format!("{reason}; {advice}"))))
        }
    }
}
