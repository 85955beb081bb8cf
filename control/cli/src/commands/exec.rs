//! `exec`.
use super::{detach_keys, values::environment};
use crate::{
    args::Exec,
    client::Client,
    error::{CliError, CliResult},
    session::{Session, SessionEnd},
    terminal::{self, check_input},
    text::{at, escape, number},
};
use serde_json::{Value, json};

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
    let resizing =
        exec.tty.then(|| tokio::spawn(terminal::follow_size(client.clone(), object.clone())));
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
