//! Paths of files, compared and joined as texts, as Go does it. Pure but for the current directory.
use shoal_common::clean_path;
use std::{env, io};

/// `path` from the current directory on, cleaned.
pub(crate) fn absolute(path: &str) -> io::Result<String> {
    if path.starts_with('/') {
        return Ok(clean_path(path));
    }
    let current = env::current_dir()?;
    Ok(clean_path(&format!("{}/{path}", current.to_string_lossy())))
}

/// Whether a path can only be a directory's: it ends in a slash or in `/.`.
pub(crate) fn names_directory(path: &str) -> bool {
    path.ends_with('/') || names_content(path)
}

/// Whether a path means what is in a directory, and not the directory: it ends in `/.`.
fn names_content(path: &str) -> bool {
    path.trim_end_matches('/').rsplit('/').next() == Some(".")
}

/// A path with the ending of another one, if that says something about its meaning.
pub(crate) fn with_ending_of(mut path: String, other: &str) -> String {
    if names_directory(other) && !path.ends_with('/') {
        path.push('/');
    }
    if names_content(other) {
        path.push('.');
    }
    path
}

/// Directory and name of a path. The name is `.` if the path means a directory's content, as that
/// of the root does.
pub(crate) fn split(path: &str) -> (String, String) {
    let cleaned = clean_path(path);
    if names_content(path) || ["/", "."].contains(&cleaned.as_str()) {
        return (cleaned, ".".to_owned());
    }
    let (directory, name) = match cleaned.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some(parts) => parts,
        None => (".", cleaned.as_str()),
    };
    (directory.to_owned(), name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relative_path_begins_at_the_current_directory() {
        let current = env::current_dir().unwrap();
        assert_eq!(absolute("./a/..").unwrap(), current.to_string_lossy());
    }

    #[test]
    fn a_path_is_split_into_its_directory_and_its_name() {
        for (path, directory, name) in [
            ("/a/b", "/a", "b"),
            ("/a", "/", "a"),
            ("a", ".", "a"),
            ("/a/b/", "/a", "b"),
            ("/a/b/.", "/a/b", "."),
            ("/", "/", "."),
        ] {
            assert_eq!(split(path), (directory.to_owned(), name.to_owned()), "{path}");
        }
    }

    #[test]
    fn an_ending_says_that_a_path_is_a_directory() {
        for (other, ending) in [("b", "/a"), ("b/", "/a/"), ("b/.", "/a/."), ("b/./", "/a/.")] {
            assert_eq!(with_ending_of("/a".to_owned(), other), ending, "{other}");
        }
        assert_eq!(with_ending_of("/".to_owned(), "./"), "/.");
        assert!(names_directory("a/") && names_directory("a/.") && !names_directory("a/.b"));
    }
}
