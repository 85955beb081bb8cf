//! `start`.
use super::{
    attach::{Attachment, Streams, begin_wait, exit_code},
    life,
};
use crate::{
    args::Start,
    client::Client,
    error::{CliError, CliResult},
    session::SessionEnd,
    signals::SignalProxy,
    text::{at, escape},
};
use serde_json::Value;

pub(crate) async fn run(client: &Client, start: Start) -> CliResult<u8> {
    if !start.attach && !start.interactive {
        life::start(client, &start.containers).await?;
        return Ok(0);
    }
    let [name] = start.containers.as_slice() else {
        return Err(CliError::usage("you cannot start and attach multiple containers at once"));
    };
    let container: Value = client.get(&format!("/containers/{}/json", escape(name))).await?;
    // The name may be another container's when this one has ended.
    let id = at(&container, "/Id");
    let flag = |pointer: &str| container.pointer(pointer) == Some(&Value::Bool(true));
    let tty = flag("/Config/Tty");
    let input = start.interactive && flag("/Config/OpenStdin");
    let streams = Streams { input, output: true, errors: true };
    let _proxy = (!tty).then(|| SignalProxy::start(client, id));
    let attachment = Attachment::new(client, id, tty, streams, &start.detach_keys).await?;
    let waiting = begin_wait(client, id, flag("/HostConfig/AutoRemove")).await?;
    client.post_empty(&format!("/containers/{id}/start")).await?;
    match attachment.run(client).await? {
        SessionEnd::Detached => Ok(0),
        SessionEnd::Process => exit_code(waiting).await,
    }
}
