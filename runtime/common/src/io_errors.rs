//! Handles the results of file operations: missing files, and errors that name their path.

use std::io;

/// Turns "not found" into `None`, and keeps every other error.
pub fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Whether a write failed because the disk or a quota is full.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Defines the calling crate's trait `IoContext`, whose method `at(action, path)` converts an I/O
/// error into that crate's error. It takes the error type, and a function that builds the error from
/// the action, the path and the cause.
///
/// A trait that is generic over the error would need a type annotation before every `?`.
#[macro_export]
macro_rules! io_context {
    ($error:ty, $convert:expr) => {
        /// Attaches action and path to an I/O result.
        pub(crate) trait IoContext<T> {
            fn at(self, action: &'static str, path: &::std::path::Path) -> Result<T, $error>;
        }

        impl<T, E: Into<::std::io::Error>> IoContext<T> for Result<T, E> {
            fn at(self, action: &'static str, path: &::std::path::Path) -> Result<T, $error> {
                let convert: fn(&'static str, ::std::path::PathBuf, ::std::io::Error) -> $error =
                    $convert;
                self.map_err(|source| convert(action, path.to_owned(), source.into()))
            }
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_file_is_tolerated() {
        let failed = |kind: io::ErrorKind| unless_missing::<u8>(Err(kind.into()));
        assert_eq!(unless_missing(Ok(7)).unwrap(), Some(7));
        assert_eq!(failed(io::ErrorKind::NotFound).unwrap(), None);
        let denied = io::ErrorKind::PermissionDenied;
        assert_eq!(failed(denied).unwrap_err().kind(), denied);
    }
}
