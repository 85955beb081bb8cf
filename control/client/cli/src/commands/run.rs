//! `run`: creates a container, attaches to it, and starts it.
use super::{
    attach::{Attachment, Streams, begin_wait, exit_code},
    create::{self, with_help},
};
use crate::{
    args::Run,
    client::Client,
    error::{CliError, CliResult},
    session::SessionEnd,
    signals::SignalProxy,
    terminal::check_input,
};

pub(crate) async fn run(client: &Client, run: Run) -> CliResult<u8> {
    let mut request = create::request(client, &run.create, "run")?;
    let options = &run.create.options;
    if run.detach {
        if !options.attach.is_empty() {
            let text = "conflicting options: cannot specify both --attach and --detach";
            return Err(CliError::usage(text));
        }
        request.attach_stdin = None;
        request.attach_stdout = None;
        request.attach_stderr = None;
        request.stdin_once = None;
    }
    let wanted = |flag: Option<bool>| flag.unwrap_or(false);
    let streams = Streams {
        input: wanted(request.attach_stdin),
        output: wanted(request.attach_stdout),
        errors: wanted(request.attach_stderr),
    };
    let tty = wanted(request.tty);
    check_input(streams.input, tty)?;
    let id = create::container(client, &run.create, &request).await.map_err(failed)?;
    let start = format!("/containers/{id}/start");
    if !streams.any() {
        println!("{id}");
        client.post_empty(&start).await.map_err(failed)?;
        return Ok(0);
    }
    let _proxy = run.sig_proxy.then(|| SignalProxy::start(client, &id));
    let attachment = Attachment::new(client, &id, tty, streams, &run.detach_keys).await?;
    let waiting = begin_wait(client, &id, options.rm).await?;
    if let Err(e) = client.post_empty(&start).await {
        if options.rm {
            // The daemon removes it. Its name is free when this command ends.
            let _ = exit_code(waiting).await;
        }
        return Err(failed(e));
    }
    let exit = exit_code(waiting);
    if !streams.output && !streams.errors {
        // Nothing is left to be read when the container has ended.
        tokio::pin!(exit);
        return tokio::select! {
            end = attachment.run(client) => match end? {
                SessionEnd::Detached => Ok(0),
                SessionEnd::Process => exit.await,
            },
            code = &mut exit => code,
        };
    }
    match attachment.run(client).await? {
        SessionEnd::Detached => Ok(0),
        SessionEnd::Process => exit.await,
    }
}

fn failed(error: CliError) -> CliError {
    let text = error.to_string();
    with_help(&text, "run", shoal_model::exit_code_of_start(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_say_why_a_container_does_not_run() {
        for (message, code) in [
            ("exec: \"x\": executable file not found in $PATH", 127),
            ("exec: \"/x\": stat /x: no such file or directory", 127),
            ("exec: \"/etc\": is a directory", 126),
            ("exec: \"/x\": permission denied", 126),
            ("invalid name", 125),
        ] {
            let error = failed(CliError::Daemon {
                status: 400,
                code: shoal_model::ErrorCode::BadRequest,
                message: message.to_owned(),
            });
            assert_eq!(error.code(), code, "{message}");
            let text = error.to_string();
            assert!(text.starts_with("shoal: Error response from daemon: "), "{text}");
            assert!(text.ends_with("\n\nRun 'shoal run --help' for more information"), "{text}");
        }
    }
}
