//! Updates of objects that may change between their reading and their update.

use crate::error::CliResult;
use shoal_model::ErrorCode;

/// How often an update is tried if its object changes meanwhile.
const UPDATE_TRIES: usize = 5;

/// Runs `update`, which reads an object and writes it. Repeats it if the object has changed in
/// between: managers write to nodes and services by themselves, as when a node reports a new volume.
pub(crate) async fn in_sequence<T, F>(update: impl Fn() -> F) -> CliResult<T>
where
    F: Future<Output = CliResult<T>>,
{
    for _ in 1..UPDATE_TRIES {
        match update().await {
            Err(error) if error.is(ErrorCode::OutOfSequence) => {}
            done => return done,
        }
    }
    update().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::CliError;
    use std::cell::Cell;

    /// Whether an update succeeds that is refused so many times, and how often it is tried.
    async fn refused(times: usize, code: ErrorCode) -> (bool, usize) {
        let tries = Cell::new(0);
        let update = || async {
            tries.set(tries.get() + 1);
            let refusal = CliError::Daemon { status: 500, code, message: String::new() };
            if tries.get() > times { Ok(()) } else { Err(refusal) }
        };
        (in_sequence(update).await.is_ok(), tries.get())
    }

    #[tokio::test]
    async fn only_an_update_out_of_sequence_is_repeated_and_not_for_ever() {
        let changed = ErrorCode::OutOfSequence;
        assert_eq!(refused(2, changed).await, (true, 3));
        assert_eq!(refused(100, changed).await, (false, UPDATE_TRIES));
        assert_eq!(refused(1, ErrorCode::Internal).await, (false, 1));
    }
}
