//! Stands between Buildah and runc, so that [`crate::container`] can adjust a step's container.
//!
//! Buildah calls a script as its runtime. Before runc creates or deletes a container, the script
//! writes a line to one pipe and waits for a line from another. Steps can reach neither.

use crate::{
    container::{Adjuster, Leftovers},
    error::{BuildError, IoContext},
    places::{private_directory, remove},
};
use rustix::fs::{CWD, Mode, mkfifoat};
use shoal_images::in_own_thread;
use std::{
    convert::Infallible,
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::unix::pipe,
};

const SCRIPT: &str = r#"#!/bin/sh
here=${0%/*}
ask() { printf '%s\n' "$1" >"$here/requests" && read -r _ <"$here/replies" || exit 1; }
for word; do
    [ "$previous" != --bundle ] || ask "$$ $word"
    [ "$word" != delete ] || ask ended
    previous=$word
done
exec "$here/real" "$@"
"#;

pub(crate) struct Interposer {
    /// The program that Buildah is to call.
    pub(crate) script: PathBuf,
    requests: pipe::Receiver,
    replies: pipe::Sender,
}

impl Interposer {
    /// Replaces `directory`.
    pub(crate) fn new(directory: &Path, runtime: &Path) -> Result<Interposer, BuildError> {
        remove(directory)?;
        private_directory(directory)?;
        let create = || -> std::io::Result<Interposer> {
            let script = directory.join("runtime");
            fs::write(&script, SCRIPT)?;
            fs::set_permissions(&script, Permissions::from_mode(0o700))?;
            symlink(runtime, directory.join("real"))?;
            for name in ["requests", "replies"] {
                mkfifoat(CWD, directory.join(name), Mode::RUSR | Mode::WUSR)?;
            }
            // With both ends open here, a pipe outlives each call of the script.
            let mut options = pipe::OpenOptions::new();
            options.read_write(true);
            let requests = options.open_receiver(directory.join("requests"))?;
            let replies = options.open_sender(directory.join("replies"))?;
            Ok(Interposer { script, requests, replies })
        };
        create().at("write to", directory)
    }

    /// Answers the script until the future is dropped. After an error the build has to be ended.
    pub(crate) async fn serve(mut self, adjuster: Adjuster) -> Result<Infallible, BuildError> {
        let adjuster = Arc::new(adjuster);
        let mut requests = BufReader::new(self.requests);
        let mut leftovers: Option<Leftovers> = None;
        loop {
            let mut request = String::new();
            requests.read_line(&mut request).await.at("read a request of", &self.script)?;
            let adjuster = Arc::clone(&adjuster);
            let handle = move || {
                leftovers.map(Leftovers::remove).transpose()?;
                let Some((pid, bundle)) = request.trim_end().split_once(' ') else {
                    return Ok(None);
                };
                adjuster.adjust(&Path::new("/proc").join(pid).join("root"), Path::new(bundle))
            };
            leftovers = in_own_thread(handle).await?;
            self.replies.write_all(b"\n").await.at("reply to", &self.script)?;
        }
    }
}
