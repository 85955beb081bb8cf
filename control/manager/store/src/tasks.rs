//! The store's own tasks. The store cannot work without any of them, so it fails as a whole when
//! one panics.

use tokio::sync::watch;

/// The reason once the store has failed.
pub(crate) type Failure = watch::Sender<Option<String>>;

/// Spawns a task whose panic makes the store fail. `purpose` is for the error message.
pub(crate) fn spawn(
    failed: &Failure,
    purpose: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) {
    let (task, failed) = (shoal_common::spawn(task), failed.clone());
    shoal_common::spawn(async move {
        if task.await.is_err_and(|ended| ended.is_panic()) {
            failed.send_replace(Some(format!("its task for {purpose} has panicked")));
        }
    });
}
