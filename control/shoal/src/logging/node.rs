//! The node's log filter, which the daemon passes on to the other processes.
use super::filter::Filter;
use futures_util::future::join_all;
use parking_lot::Mutex;
use shoal_common::{Durability, chain, replace_file};
use shoal_model::{ControlError, ErrorKind, LogLevelRequest, LogLevels, ProcessLog};
use shoal_network::NodePlane;
use shoal_processes::log::{
    self,
    remote::{self, RemoteError},
};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::OnceLock,
};

/// The processes that have `NAME.sock` and `NAME.log` in the run-time directory.
const WITH_SOCKET: [&str; 3] = ["net", "http", "mesh"];
/// The supervisor has no socket, and reads a changed filter from this file when it takes over.
const SAVED_FILTER: &str = "log-filter";

/// It is global because the log itself is.
static NODE_LOG: OnceLock<NodeLog> = OnceLock::new();

pub(crate) struct NodeLog {
    exec_root: PathBuf,
    filters: Mutex<Filters>,
    /// Why the last filter was not saved for the supervisor. It stays locked while the processes are
    /// contacted, so that all of them get two changes in the same order.
    save_error: tokio::sync::Mutex<Option<String>>,
}

#[derive(Clone)]
struct Filters {
    configured: Filter,
    current: Filter,
}

impl Filters {
    /// A reload for another setting must not end a debugging session.
    fn configure(&mut self, configured: Filter) {
        if configured != self.configured {
            self.current = configured.clone();
            self.configured = configured;
        }
    }
}

impl NodeLog {
    pub(super) fn install(exec_root: PathBuf, configured: Filter) {
        NODE_LOG.get_or_init(|| NodeLog {
            exec_root,
            filters: Mutex::new(Filters { current: configured.clone(), configured }),
            save_error: tokio::sync::Mutex::new(None),
        });
    }

    pub(crate) fn get() -> &'static NodeLog {
        NODE_LOG.get().expect("the daemon starts its log before anything else")
    }

    /// Applies the level of a reloaded configuration. The other processes get it in the background.
    pub(crate) fn configure(&'static self, level: &str) {
        self.change(|filters| filters.configure(super::configured(level)));
        shoal_common::spawn(async move {
            for ProcessLog { name, error, .. } in self.contact_processes(true).await.processes {
                if let Some(error) = error {
                    tracing::warn!(process = %name, %error, "cannot change the log level");
                }
            }
        });
    }

    pub(crate) async fn handle(
        &'static self,
        request: LogLevelRequest,
    ) -> Result<LogLevels, ControlError> {
        match request {
            LogLevelRequest::Show => return Ok(self.contact_processes(false).await),
            LogLevelRequest::Reset => {
                self.change(|filters| filters.current = filters.configured.clone())
            }
            LogLevelRequest::Set(text) => {
                let filter = Filter::parse(&text).map_err(|error| {
                    ControlError::new(ErrorKind::InvalidArgument, error.to_string())
                })?;
                self.change(|filters| filters.current = filter);
            }
        }
        // In its own task, so that a client that disconnects does not leave the change half done.
        let levels = shoal_common::spawn(self.contact_processes(true)).await;
        levels.map_err(|error| ControlError::new(ErrorKind::Unknown, error.to_string()))
    }

    fn change(&self, change: impl FnOnce(&mut Filters)) {
        let mut filters = self.filters.lock();
        change(&mut filters);
        tracing::info!(filter = %filters.current.text, "setting the log filter");
        log::set_filter(&filters.current.directives);
    }

    /// Checks which processes use the current filter. With `send`, gives it to them first.
    async fn contact_processes(&self, send: bool) -> LogLevels {
        let mut save_error = self.save_error.lock().await;
        let Filters { configured, current } = self.filters.lock().clone();
        if send {
            let path = self.exec_root.join(SAVED_FILTER);
            let saved = replace_file(&path, current.directives.as_bytes(), Durability::ProcessEnd);
            *save_error =
                saved.err().map(|error| format!("cannot write {}: {error}", path.display()));
        }
        let mut requests = Vec::new();
        for name in WITH_SOCKET {
            requests.push(self.contact(name, &current.directives, send));
        }
        let responses = join_all(requests).await;
        let mut processes = vec![ProcessLog { name: "daemon".to_owned(), file: None, error: None }];
        processes.extend(responses.into_iter().flatten());
        if NodePlane::exists_in(&self.exec_root) {
            processes.push(self.process_log("supervisor", save_error.clone()));
        }
        LogLevels { filter: current.text, configured: configured.text, processes }
    }

    /// `None` if the process is not running. It inherits the filter when it starts.
    async fn contact(&self, name: &str, directives: &str, send: bool) -> Option<ProcessLog> {
        let socket = self.exec_root.join(format!("{name}.sock"));
        let error = match remote::request(&socket, send.then_some(directives)).await {
            Ok(used) if used == directives => None,
            Ok(_) => Some("the process has a different filter; set the filter again".to_owned()),
            Err(RemoteError::NotRunning) => return None,
            Err(error) => Some(chain(&error)),
        };
        Some(self.process_log(name, error))
    }

    fn process_log(&self, name: &str, error: Option<String>) -> ProcessLog {
        let file = self.exec_root.join(format!("{name}.log"));
        ProcessLog { name: name.to_owned(), file: Some(file.display().to_string()), error }
    }
}

/// The directives of the last change, if the daemon has made one.
pub(super) fn saved_filter(exec_root: &Path) -> Option<String> {
    fs::read_to_string(exec_root.join(SAVED_FILTER)).ok()
}

/// Removes what the previous daemon saved for its supervisor.
pub(crate) fn forget_saved_filter(exec_root: &Path) {
    if let Err(error) = fs::remove_file(exec_root.join(SAVED_FILTER))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot remove the previous daemon's log filter");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_replaces_the_filter_only_if_the_configured_level_has_changed() {
        let mut filters =
            Filters { configured: Filter::of_level("info"), current: Filter::of_level("debug") };
        filters.configure(Filter::of_level("info"));
        assert_eq!(filters.current.text, "debug");
        filters.configure(Filter::of_level("warn"));
        assert_eq!(filters.current.text, "warn");
        assert_eq!(filters.configured.text, "warn");
    }
}
