//! `exec` and `service exec`.
use super::{
    detach_keys, service,
    task::{self, Names},
    values::environment,
};
use crate::{
    args::Exec,
    client::Client,
    error::{CliError, CliResult},
    session::{Session, SessionEnd},
    terminal::{self, check_input},
    text::{at, escape, number},
};
use serde_json::{Value, json};
use shoal_common::spawn;

/// Runs a command in a task, which the first word names in place of a container.
pub(crate) async fn in_task(client: &Client, mut exec: Exec) -> CliResult<u8> {
    let [reference, _, ..] = &mut exec.words[..] else {
        return Err(CliError::usage("'shoal service exec' requires at least 2 arguments"));
    };
    let (client, container) = task::container(client, &find_task(client, reference).await?)?;
    *reference = container;
    run(&client, exec).await
}

/// The first running task of `SERVICE`, `SERVICE.SLOT` or `SERVICE@NODE`, or the task with that id.
async fn find_task(client: &Client, reference: &str) -> CliResult<Value> {
    let (name, node) = reference.split_once('@').unwrap_or((reference, ""));
    // A service's name may have dots, so the whole name comes first.
    let mut found = service::get(client, name).await;
    let mut slot = "";
    // A token is denied names that are not its own.
    if let Err(CliError::Daemon { status: 403 | 404, .. }) = found
        && let Some((service, last)) = name.rsplit_once('.')
    {
        found = service::get(client, service).await;
        slot = last;
    }
    let service = match found {
        Err(error) if error.is_not_found() => {
            let task = client.get(&format!("/tasks/{}", escape(reference))).await;
            return task.map_err(|_| CliError::usage(format!("no such task or service: {name}")));
        }
        service => service?,
    };
    let names = Names::load(client).await?;
    let tasks = task::running(client, "service", &[at(&service, "/ID").to_owned()]).await?;
    let fits = |task: &Value| {
        ["", &task::slot(task)].contains(&slot) && ["", names.node(task)].contains(&node)
    };
    let first = names.sorted(tasks).into_iter().find(fits);
    first.ok_or_else(|| CliError::usage(format!("{reference} has no running task")))
}

pub(crate) async fn run(client: &Client, exec: Exec) -> CliResult<u8> {
    let [container, command @ ..] = exec.words.as_slice() else { return Ok(0) };
    if command.is_empty() {
        return Err(CliError::usage("'shoal exec' requires at least 2 arguments"));
    }
    let keys = detach_keys(client, &exec.detach_keys)?;
    let env = environment::variables(&exec.env_file, &exec.env).map_err(CliError::usage)?;
    let container = escape(container);
    // As in Docker's client, a missing container is reported before the exec is created.
    let _: Value = client.get(&format!("/containers/{container}/json")).await?;
    let attached = !exec.detach;
    check_input(attached && exec.interactive, exec.tty)?;
    let size = if exec.tty { terminal::size() } else { None };
    let request = json!({
        "AttachStdin": attached && exec.interactive,
        "AttachStdout": attached,
        "AttachStderr": attached,
        "Cmd": command,
        "ConsoleSize": size,
        "Detach": exec.detach,
        "DetachKeys": exec.detach_keys.as_deref().or(client.settings().text("detachKeys")),
        "Env": env,
        "Privileged": exec.privileged,
        "Tty": exec.tty,
        "User": exec.user,
        "WorkingDir": exec.workdir,
    });
    let created: Value =
        client.post_json(&format!("/containers/{container}/exec"), &request).await?;
    let object = format!("/exec/{}", at(&created, "/Id"));
    let start = json!({ "Detach": exec.detach, "Tty": exec.tty, "ConsoleSize": size });
    let path = format!("{object}/start");
    if exec.detach {
        return match client.post(&path, &start).await {
            Ok(_) => Ok(0),
            // Docker's exit code for a command that cannot be run.
            Err(e) => Err(CliError::Exec { message: e.to_string(), code: 126 }),
        };
    }
    let stream = client.hijack(&path, &start).await?;
    let resizing = exec.tty.then(|| spawn(terminal::follow_size(client.clone(), object.clone())));
    let end = Session { tty: exec.tty, input: exec.interactive, keys }.run(stream).await;
    if let Some(resizing) = resizing {
        resizing.abort();
    }
    if end? == SessionEnd::Detached {
        return Err(CliError::detached());
    }
    let ended: Value = client.get(&format!("{object}/json")).await?;
    Ok(u8::try_from(number(&ended, "/ExitCode")).unwrap_or(255))
}
