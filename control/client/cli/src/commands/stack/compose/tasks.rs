//! `compose exec` and `compose cp`, and what the other commands read from a task.
use super::{Target, no_such_service};
use crate::{
    args::{ComposeCopy, ComposeExec, ComposeProcess, CopyFiles, Exec},
    commands::{
        copy::{self, Argument},
        exec,
        stack::facts,
        task,
    },
    error::{CliError, CliResult},
    text::{at, number},
};
use serde_json::Value;
use std::io::{IsTerminal, stdin, stdout};

/// How an ended task has ended.
pub(super) enum Exit {
    /// Its process has exited by itself.
    Code(u8),
    /// Its process could not be started or kept running.
    Failed(String),
    /// The cluster has ended it.
    Stopped,
}

impl Exit {
    pub(super) fn of(task: &Value) -> Exit {
        let code =
            u8::try_from(number(task, "/Status/ContainerStatus/ExitCode")).unwrap_or(u8::MAX);
        let cause = at(task, "/Status/Err");
        match at(task, "/Status/State") {
            "complete" => Exit::Code(0),
            "failed" if code != 0 && !cause.starts_with("starting container") => Exit::Code(code),
            "failed" | "rejected" => Exit::Failed(cause.to_owned()),
            _ => Exit::Stopped,
        }
    }
}

impl ComposeProcess {
    /// A terminal would echo piped input, and turn the line ends of piped output into CRLF.
    pub(super) fn has_terminal(&self) -> bool {
        self.tty && !self.no_tty && !self.detach && stdin().is_terminal() && stdout().is_terminal()
    }
}

pub(super) async fn exec(target: &Target<'_>, args: ComposeExec) -> CliResult<u8> {
    let ComposeExec { mut words, index, privileged, process } = args;
    let [service, _, ..] = &mut words[..] else {
        return Err(CliError::usage("'shoal compose exec' requires at least 2 arguments"));
    };
    let tasks = running(target, service, index).await?;
    let (client, container) = task::container(target.client, &tasks[0])?;
    *service = container;
    let tty = process.has_terminal();
    let ComposeProcess { detach, env, interactive, user, workdir, .. } = process;
    let exec = Exec {
        words,
        detach,
        detach_keys: None,
        env,
        env_file: Vec::new(),
        interactive,
        privileged,
        tty,
        user,
        workdir,
    };
    exec::run(&client, exec).await
}

pub(super) async fn copy(target: &Target<'_>, args: ComposeCopy) -> CliResult<()> {
    let ComposeCopy { source, destination, index, archive, follow_link } = args;
    let (service, path, is_download) =
        match (Argument::parse(&source), Argument::parse(&destination)) {
            (Argument::Container(service, path), Argument::Local(_)) => (service, path, true),
            (Argument::Local(_), Argument::Container(service, path)) => (service, path, false),
            _ => {
                return Err(CliError::usage(
                    "exactly one of the paths must have the form SERVICE:PATH",
                ));
            }
        };
    let mut tasks = running(target, service, index).await?;
    if is_download {
        tasks.truncate(1);
    } else if source == "-" && tasks.len() > 1 {
        return Err(CliError::usage("STDIN can be copied to only one replica: add --index"));
    }
    for task in &tasks {
        let (client, container) = task::container(target.client, task)?;
        let remote = format!("{container}:{path}");
        let copy = CopyFiles {
            source: if is_download { remote.clone() } else { source.clone() },
            destination: if is_download { destination.clone() } else { remote },
            archive,
            follow_link,
            quiet: true,
        };
        copy::run(&client, copy).await?;
    }
    Ok(())
}

/// The running tasks of a service in the order of their slots, or only that of `index`. Never empty.
async fn running(target: &Target<'_>, key: &str, index: Option<u32>) -> CliResult<Vec<Value>> {
    let mut tasks = match facts::service(target.client, &target.full_name(key)).await? {
        Some(service) => task::running(target.client, "service", &[service.id]).await?,
        None if target.project.as_ref().is_some_and(|project| project.has(key)) => Vec::new(),
        None => return Err(no_such_service(key)),
    };
    tasks.sort_by_key(|task| (number(task, "/Slot"), at(task, "/NodeID").to_owned()));
    // The tasks of a global service have no slots.
    let position = |(place, task): (usize, &Value)| match number(task, "/Slot") {
        0 => u32::try_from(place + 1).ok(),
        slot => u32::try_from(slot).ok(),
    };
    let numbered = tasks.iter().enumerate();
    let chosen = numbered.filter(|entry| index.is_none() || position(*entry) == index);
    let chosen = Vec::from_iter(chosen.map(|(_, task)| task.clone()));
    match index {
        _ if !chosen.is_empty() => Ok(chosen),
        Some(index) => {
            Err(CliError::usage(format!("service {key:?} is not running replica {index}")))
        }
        None => Err(CliError::usage(format!("service {key:?} is not running"))),
    }
}
