//! The operator's command, which tells a cloud to route an address to this host.
use futures_util::FutureExt as _;
use shoal_common::{programs::Running, spawn};
use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};
use tokio::{process::Command, time::timeout};
use tokio_util::task::AbortOnDropHandle;

/// It is repeated after this time, which undoes a late call of the former holder.
const REPEAT: Duration = Duration::from_secs(60);
/// A node whose command has failed is unfit for this long.
const RETRY: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The calls for one address.
#[derive(Default)]
pub(crate) struct Calls {
    running: Option<AbortOnDropHandle<Result<(), String>>>,
    last: Option<(Instant, Result<(), String>)>,
}

impl Calls {
    /// Begins a call if one is due. Returns whether the last one has brought the address here.
    pub(crate) fn tend(
        &mut self,
        program: &Path,
        address: IpAddr,
        is_wanted: bool,
    ) -> Result<bool, String> {
        if let Some(ended) =
            self.running.take_if(|call| call.is_finished()).and_then(|it| it.now_or_never())
        {
            self.last =
                Some((Instant::now(), ended.unwrap_or_else(|error| Err(error.to_string()))));
        }
        let is_due = self.last.as_ref().is_none_or(|(time, result)| {
            time.elapsed() > if result.is_ok() { REPEAT } else { RETRY }
        });
        if !is_wanted {
            self.running = None;
            self.last.take_if(|(_, result)| is_due || result.is_ok());
        } else if is_due && self.running.is_none() {
            self.running = Some(AbortOnDropHandle::new(spawn(call(program.to_owned(), address))));
        }
        self.last.clone().map_or(Ok(false), |(_, result)| result.map(|()| true))
    }
}

async fn call(program: PathBuf, address: IpAddr) -> Result<(), String> {
    let failed = |why: &dyn std::fmt::Display| format!("{} has failed: {why}", program.display());
    let mut command = Command::new(&program);
    command.arg(address.to_string()).stdin(Stdio::null()).stdout(Stdio::null());
    let running = Running::start(&mut command).map_err(|error| failed(&error))?;
    let ended = timeout(TIMEOUT, running.wait())
        .await
        .map_err(|_| failed(&"it has not finished in a minute"))?;
    let (status, errors) = ended.map_err(|error| failed(&error))?;
    if status.success() {
        return Ok(());
    }
    // Findings leave the cluster as alerts, and such a script may print its token.
    tracing::warn!(%address, errors, "the address-command has failed");
    Err(failed(&format!("{status}; the daemon's log has its output")))
}
