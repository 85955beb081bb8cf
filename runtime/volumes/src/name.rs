//! Names of volumes, by Docker's rules, and of their directories.

use crate::error::VolumeError;

/// The label Docker puts on volumes that were made without a name.
pub const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";
/// The value of that label if the volume passes from a task to its successor.
pub const KEPT_ANONYMOUS: &str = "kept";
/// The longest name of a directory in Linux's file systems, bytes.
const MAX_LENGTH: usize = 255;

/// A new name for a volume without one: 64 hex digits, random.
pub fn anonymous_name() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

/// Checks that a volume of the local driver may have this name. The error is in Docker's words.
///
/// # Errors
/// When it may not.
pub fn check_name(name: &str) -> Result<(), VolumeError> {
    let invalid = |reason: String| {
        let name = name.to_owned();
        Err(VolumeError::Invalid { action: "create", name, reason })
    };
    if name.len() == 1 {
        let text = "volume name is too short, names should be at least two alphanumeric characters";
        return invalid(text.to_owned());
    }
    let inner = |b: u8| b.is_ascii_alphanumeric() || b"_.-".contains(&b);
    let first = name.bytes().next().is_some_and(|b| b.is_ascii_alphanumeric());
    if !first || !name.bytes().all(inner) {
        return invalid(format!(
            "{name:?} includes invalid characters for a local volume name, only \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use absolute path"
        ));
    }
    if name.len() > MAX_LENGTH {
        return invalid(format!("the name has more than {MAX_LENGTH} characters"));
    }
    Ok(())
}

/// Checks that a volume of a plugin may have this name. Plugins have rules of their own, and some
/// accept paths (`share/part`).
///
/// # Errors
/// When the name is empty, contains a zero byte, or does not fit into a directory's name.
pub fn check_plugin_name(name: &str) -> Result<(), VolumeError> {
    if !name.is_empty() && !name.contains('\0') && directory_of(name).len() <= MAX_LENGTH {
        return Ok(());
    }
    let reason = format!("{name:?} is empty, too long, or has a zero byte");
    Err(VolumeError::Invalid { action: "create", name: name.to_owned(), reason })
}

/// The name of a volume's directory: the volume's name, with `%2F` and the like for bytes that only
/// names of plugins' volumes have.
pub(crate) fn directory_of(name: &str) -> String {
    let mut directory = String::with_capacity(name.len());
    for (at, byte) in name.bytes().enumerate() {
        match byte.is_ascii_alphanumeric() || (at > 0 && b"_.-".contains(&byte)) {
            true => directory.push(char::from(byte)),
            false => directory.push_str(&format!("%{byte:02X}")),
        }
    }
    directory
}

/// The volume's name, from the name of its directory. `None` if no volume has such a directory.
pub(crate) fn name_of(directory: &str) -> Option<String> {
    let mut parts = directory.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok().filter(|name| directory_of(name) == directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_docker_s() {
        for good in ["db", "my_stack.data-1", "0a", &anonymous_name()] {
            check_name(good).unwrap();
        }
        for bad in ["", "a", ".hidden", "a/b", "../up", "a b", "ä1", "_a", &"n".repeat(256)] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
        assert!(
            check_name("a b").unwrap_err().to_string().starts_with("create a b: \"a b\" includes")
        );
    }

    #[test]
    fn each_name_has_a_directory_of_its_own() {
        for (name, directory) in [
            ("db-1.x_y", "db-1.x_y"),
            ("a", "a"),
            ("share/part", "share%2Fpart"),
            ("../up", "%2E.%2Fup"),
            ("100%", "100%25"),
            ("ä", "%C3%A4"),
        ] {
            check_plugin_name(name).unwrap();
            assert_eq!(directory_of(name), directory);
            assert_eq!(name_of(directory).as_deref(), Some(name));
        }
        for strange in [".making-1", "lost+found", "a%2f", "a%61", "a%", "a%F", "%FF", "a b"] {
            assert_eq!(name_of(strange), None, "{strange}");
        }
        for bad in ["", "a\0b", &"/".repeat(100)] {
            assert!(check_plugin_name(bad).is_err(), "{bad}");
        }
    }
}
