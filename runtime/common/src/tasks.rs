//! Starts tokio's tasks with their types erased. tokio generates some 400 functions for each type of
//! future or closure that it spawns. Here a task costs an allocation more instead, so code that
//! spawns one for each request or packet calls tokio itself.

use std::{
    any::Any,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll},
};
use tokio::task::{JoinError, JoinHandle};

/// A future whose type is erased.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

type AnyOutput = Box<dyn Any + Send>;

/// Erases the type of a future, such as one for a `JoinSet`.
pub fn boxed<'a, T>(future: impl Future<Output = T> + Send + 'a) -> Boxed<'a, T> {
    Box::pin(future)
}

/// As [`tokio::spawn`]. Tasks with the same type of output share their code.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(future))
}

/// Starts work that runs to its end, also if nobody waits for it any more.
pub fn spawn_to_end<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Work<T> {
    Work(spawn_erased(Box::pin(async { Box::new(work.await) as AnyOutput })), PhantomData)
}

/// As [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Work<T> {
    Work(spawn_erased_blocking(Box::new(|| Box::new(work()))), PhantomData)
}

fn spawn_erased(work: Boxed<'static, AnyOutput>) -> JoinHandle<AnyOutput> {
    tokio::spawn(work)
}

fn spawn_erased_blocking(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}

/// The result of a task that cannot be aborted. Dropping it lets the task go on.
pub struct Work<T>(JoinHandle<AnyOutput>, PhantomData<fn() -> T>);

impl<T: 'static> Future for Work<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match std::task::ready!(Pin::new(&mut self.0).poll(context)) {
            Ok(output) => match output.downcast() {
                Ok(output) => Ok(*output),
                Err(_) => unreachable!("the task has boxed a value of this type"),
            },
            Err(error) => Err(error),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn work_gives_its_value_or_its_panic() {
        assert_eq!(spawn_blocking(|| "done").await.unwrap(), "done");
        assert_eq!(spawn_to_end(async { 7 }).await.unwrap(), 7);
        assert!(spawn_blocking::<()>(|| panic!("on purpose")).await.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn a_boxed_function_holds_unused_arguments_until_it_ends() {
        struct Holder(usize, #[expect(dead_code, reason = "it is only held")] Arc<()>);
        impl Holder {
            #[crate::boxed]
            async fn count(self, _: Arc<()>, _unused: Arc<()>, shared: &Arc<()>) -> usize {
                self.0 + Arc::strong_count(shared)
            }
        }
        let shared = Arc::new(());
        let mut count = Holder(10, shared.clone()).count(shared.clone(), shared.clone(), &shared);
        assert_eq!((&mut count).await, 14);
        assert_eq!(Arc::strong_count(&shared), 1);
    }

    #[tokio::test]
    async fn work_goes_on_when_nobody_waits_for_it() {
        let (sender, sent) = oneshot::channel();
        drop(spawn_to_end(async { sender.send(()) }));
        assert_eq!(sent.await, Ok(()));
    }
}
