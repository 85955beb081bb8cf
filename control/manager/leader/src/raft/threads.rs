//! The thread that runs Raft.
//!
//! The leader and the other managers must receive each other's messages within 400 ms. In a runtime
//! with many or long tasks these messages would wait. On its own thread, Raft gets its share of CPU
//! time from the kernel, and with a higher priority it gets it soon, also beside busy containers.
//!
//! One thread is enough. With two, a write took a fifth more CPU time: a write is a chain of short
//! steps, and each step would wake the other thread for nothing. Long work (the disk, reads of the
//! state, snapshots) runs on other threads.
use crate::ManagerError;
use tokio::runtime::{Builder, Handle, Runtime};

/// Nice value of Raft's threads: nine times the weight of an ordinary one.
const NICE: i32 = -10;

/// A tokio runtime that ends when this is dropped. It does not wait for its tasks, since the store
/// is closed by then.
pub(crate) struct RaftThreads {
    runtime: Option<Runtime>,
    handle: Handle,
}

impl RaftThreads {
    pub(crate) fn start() -> Result<RaftThreads, ManagerError> {
        let mut builder = Builder::new_multi_thread();
        builder.on_thread_start(|| {
            // On Linux the priority belongs to the thread. Without the permission Raft runs all the
            // same.
            if let Err(error) = rustix::process::setpriority_process(None, NICE) {
                tracing::debug!(%error, "cannot raise a thread's priority");
            }
        });
        let built = builder.worker_threads(1).thread_name("raft").enable_all().build();
        let runtime = built.map_err(ManagerError::Threads)?;
        Ok(RaftThreads { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    pub(crate) fn handle(&self) -> Handle {
        self.handle.clone()
    }
}

impl Drop for RaftThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
