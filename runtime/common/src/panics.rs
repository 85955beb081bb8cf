//! Panics of async tasks.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
};

/// Runs a task to its end. Returns whether it has panicked.
pub async fn has_panicked(task: impl Future<Output = ()>) -> bool {
    let mut task = pin!(task);
    poll_fn(|context| {
        // Unwind safe: state shared with other tasks is behind locks, which a panic releases and does
        // not poison. The task is not polled again.
        match catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))) {
            Ok(polled) => polled.map(|()| false),
            Err(_) => Poll::Ready(true),
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        future::ready,
        task::{Context, Waker},
    };

    async fn panics() {
        panic!("on purpose");
    }

    #[test]
    fn a_panic_is_told_from_an_end() {
        let mut context = Context::from_waker(Waker::noop());
        let ended = pin!(has_panicked(ready(()))).poll(&mut context);
        let panicked = pin!(has_panicked(panics())).poll(&mut context);
        assert_eq!((ended, panicked), (Poll::Ready(false), Poll::Ready(true)));
    }
}
