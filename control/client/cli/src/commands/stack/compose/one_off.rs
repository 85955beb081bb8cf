//! `compose run`: deploys a job with one task, attaches to that task on its node, and removes the job.
//!
//! One tokio task renews the job until the command ends. Without renewals the leader removes it.
use super::{PATIENCE, Target, files, interruption, tasks::Exit, up::selection};
use crate::{
    args::ComposeRun,
    client::Client,
    commands::balancer::supported,
    commands::{
        attach::{Attachment, Streams},
        stack::{
            ENDED, Project,
            deploy::{self, Choices},
            history,
            images::MissingImages,
            poll_delay,
        },
        task,
        values::environment::set_variables,
    },
    error::{CliError, CliResult},
    output, paths,
    session::SessionEnd,
    signals::SignalProxy,
    text::{at, escape},
};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use shoal_common::spawn;
use shoal_model::stacks::{AWAITS_CLIENT, RUN_TIME};
use shoal_stack_plan::OneOff;
use std::{
    path::Path,
    process,
    time::{Duration, Instant, SystemTime},
};
use tokio::time::{sleep, timeout};

/// Several renewals in a row can fail before the leader gives up.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// Most tasks are ready within this time, so only a longer wait is explained.
const SILENT_WAIT: Duration = Duration::from_secs(3);

pub(super) async fn run(target: Target<'_>, args: ComposeRun) -> CliResult<u8> {
    let client = target.client;
    let mut project = target.project.clone().ok_or_else(files::missing)?;
    let key = &args.words[0];
    override_service(&mut project, key, &args)?;
    let name = match &args.name {
        Some(name) if project.has(name) => {
            return Err(CliError::usage(format!("--name: the project has a service {name}")));
        }
        Some(name) => target.full_name(name),
        None => OneOff::job_name(&target.name, key, &suffix()),
    };
    let job = Job { client, name: &name, has_terminal: args.process.has_terminal() };
    let renewal = format!("{}/runs/{}/renew", history::path(&target.name), escape(&name));
    // Docker's daemon would start the command before this client has attached.
    supported(client.get::<IgnoredAny>("/shoal/abilities").await)?;
    if args.name.is_some() && target.deployed().await?.contains_key(&name) {
        return Err(CliError::usage(format!("--name: the service {name} exists")));
    }
    let choices = Choices {
        only: selection(&project, &args.words[..1], args.deployment.no_deps)?,
        keeps_existing: true,
        missing_images: Some(MissingImages::Build),
        run: Some(OneOff {
            key: key.clone(),
            name: name.clone(),
            is_attended: !args.process.detach,
            has_terminal: job.has_terminal,
            has_ports: args.service_ports || !args.publish.is_empty(),
            has_aliases: args.use_aliases,
        }),
        ..Choices::default()
    };
    let renewing = spawn(renew(client.clone(), renewal));
    let diversion = output::divert();
    let flags = target.deployment(&args.deployment);
    let deployed = deploy::of_project(client, flags, project, choices, target.output.clone()).await;
    drop(diversion);
    let result = match deployed {
        Ok(()) if args.process.detach => job.start_alone().await,
        Ok(()) => job.attend(args.process.interactive).await,
        Err(error) => Err(error),
    };
    renewing.abort();
    if args.process.detach && matches!(result, Ok(0)) {
        return result;
    }
    match client.delete(&format!("/services/{}", escape(&name))).await {
        Err(error) if !error.is_not_found() && result.is_ok() => {
            eprintln!("Warning: {name} stays for up to {} s: {error}", RUN_TIME.as_secs());
        }
        _ => {}
    }
    result
}

/// Applies the flags as an override file would.
fn override_service(project: &mut Project, key: &str, args: &ComposeRun) -> CliResult<()> {
    let mut edit = json!({ "user": args.process.user, "working_dir": args.process.workdir });
    if let Some(entrypoint) = &args.entrypoint {
        let words = shell_words::split(entrypoint).map_err(|e| CliError::io("--entrypoint", e))?;
        edit["entrypoint"] = json!(words);
    }
    if args.entrypoint.is_some() || args.words.len() > 1 {
        edit["command"] = json!(args.words[1..]);
    }
    // Paths in flags are relative to the current directory, and those in files to the project's.
    let mut volumes = Vec::new();
    for volume in &args.volume {
        volumes.push(match volume.split_once(':').filter(|_| volume.starts_with(['.', '/'])) {
            Some((source, rest)) => {
                let source = paths::absolute(source).map_err(|e| CliError::io("--volume", e))?;
                match Path::new(&source).strip_prefix(project.directory()) {
                    Ok(within) => format!("./{}:{rest}", within.display()),
                    Err(_) => format!("{source}:{rest}"),
                }
            }
            None => {
                if let Some((name, _)) = volume.split_once(':').filter(|_| !volume.starts_with('~'))
                {
                    project.admit_volume(name);
                }
                volume.clone()
            }
        });
    }
    if !args.publish.is_empty() {
        project.remove_key(key, "ports");
    }
    for (list, entries) in [
        ("environment", &set_variables(&args.process.env)),
        ("labels", &args.label),
        ("volumes", &volumes),
        ("ports", &args.publish),
        ("cap_add", &args.cap_add),
        ("cap_drop", &args.cap_drop),
    ] {
        if !entries.is_empty() {
            edit[list] = json!(entries);
        }
    }
    project.edit(key, edit);
    Ok(())
}

/// Tells apart the runs of one service.
fn suffix() -> String {
    let digest = Sha256::digest(format!("{:?} {}", SystemTime::now(), process::id()));
    hex::encode(&digest[..6])
}

/// Ignores failures, because a removed job ends the command with an error.
async fn renew(client: Client, path: String) {
    loop {
        sleep(RENEWAL_INTERVAL).await;
        drop(timeout(RENEWAL_INTERVAL, client.post_empty(&path)).await);
    }
}

struct Job<'a> {
    client: &'a Client,
    name: &'a str,
    has_terminal: bool,
}

impl Job<'_> {
    async fn start_alone(&self) -> CliResult<u8> {
        let task = tokio::select! {
            task = self.wait_until(|task| at(task, "/Status/State") == "running") => task?,
            code = interruption() => return code,
        };
        if let Exit::Failed(cause) = Exit::of(&task) {
            return Err(CliError::usage(cause));
        }
        println!("{}", self.name);
        Ok(0)
    }

    async fn attend(&self, has_input: bool) -> CliResult<u8> {
        let has_container =
            |task: &Value| !at(task, "/Status/ContainerStatus/ContainerID").is_empty();
        let task = tokio::select! {
            task = self.wait_until(has_container) => task?,
            code = interruption() => return code,
        };
        if at(&task, "/Status/Message") != AWAITS_CLIENT {
            return Err(CliError::usage(match Exit::of(&task) {
                Exit::Failed(cause) => cause,
                _ => format!("the task is {} without its client", at(&task, "/Status/State")),
            }));
        }
        let (node, container) = task::container(self.client, &task)?;
        // Without a terminal, the end of the input closes that of the command.
        let streams =
            Streams { input: has_input || !self.has_terminal, output: true, errors: true };
        let attachment =
            Attachment::new(&node, &container, self.has_terminal, streams, &None).await?;
        let signals = SignalProxy::start(&node, &container);
        if attachment.with_input(has_input).run(&node).await? == SessionEnd::Detached {
            return Err(CliError::usage("detached, so the command is stopped"));
        }
        drop(signals);
        // The command may lack a part of its input, so it must not continue.
        let lost = "lost the connection to the task, so the command is stopped";
        let inspected = node.get::<Value>(&format!("/containers/{container}/json")).await;
        if inspected.map_err(|error| CliError::io(lost, error))?["State"]["Running"] == true {
            return Err(CliError::usage(lost));
        }
        let task = tokio::select! {
            task = self.wait_until(|_| false) => task?,
            code = interruption() => return code,
        };
        match Exit::of(&task) {
            Exit::Code(code) => Ok(code),
            Exit::Failed(cause) => Err(CliError::usage(cause)),
            Exit::Stopped => Err(CliError::usage("the cluster has stopped the command")),
        }
    }

    /// Returns the task when it has ended, or earlier if it `is_ready`.
    async fn wait_until(&self, is_ready: impl Fn(&Value) -> bool) -> CliResult<Value> {
        let began = Instant::now();
        let mut shown = String::new();
        loop {
            let tasks = task::find(self.client, "service", &[self.name.to_owned()], &[]).await?;
            let mut status = "it has no task".to_owned();
            if let Some(task) = tasks.into_iter().next() {
                if is_ready(&task) || ENDED.contains(&at(&task, "/Status/State")) {
                    return Ok(task);
                }
                let cause = Some(at(&task, "/Status/Err")).filter(|cause| !cause.is_empty());
                cause.unwrap_or(at(&task, "/Status/Message")).clone_into(&mut status);
                // A large image may take any time.
                if began.elapsed() > PATIENCE && at(&task, "/Status/State") != "preparing" {
                    return Err(CliError::io(self.name, status));
                }
            } else if began.elapsed() > RUN_TIME {
                return Err(CliError::io(self.name, status));
            }
            if began.elapsed() > SILENT_WAIT && status != shown {
                eprintln!("Waiting for {}: {status}", self.name);
                shown = status;
            }
            sleep(poll_delay(began.elapsed())).await;
        }
    }
}
