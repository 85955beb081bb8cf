//! The name of the volume for a project path: `./data/db` of the stack `shop` is `shop_project-path.data.db`.
//!
//! The path can be read back from the name. So a later deployment finds the data even if its file
//! mounts a parent or a child of that path, or if the stack was removed in between.

/// The longest name of a volume, less room for suffixes such as `.replaced-TIME`.
pub const MAX_LENGTH: usize = 200;
const SET_ASIDE: [&str; 2] = [".replaced-20", ".standby-20"];

/// The volume for a path that is relative to the project.
pub fn volume(stack: &str, relative: &str) -> String {
    let mut name = format!("{stack}_project-path");
    for part in relative.split('/').filter(|part| *part != ".") {
        name.push('.');
        for byte in part.bytes() {
            match byte {
                b'_' => name.push_str("__"),
                _ if byte == b'-' || byte.is_ascii_alphanumeric() => name.push(byte.into()),
                _ => name.push_str(&format!("_{byte:02x}")),
            }
        }
    }
    name
}

/// The path, relative to the project. `None` for any other volume.
pub fn path(stack: &str, name: &str) -> Option<String> {
    // Restores and takeovers set old content aside as `NAME.WORD-TIME`.
    if SET_ASIDE.iter().any(|word| name.contains(word)) {
        return None;
    }
    let mut rest = name.strip_prefix(stack)?.strip_prefix("_project-path")?.bytes();
    let mut path = vec![b'.'];
    while let Some(byte) = rest.next() {
        path.push(match byte {
            b'.' => b'/',
            b'_' => match rest.next()? {
                b'_' => b'_',
                high => u8::from_str_radix(str::from_utf8(&[high, rest.next()?]).ok()?, 16).ok()?,
            },
            other => other,
        });
    }
    let path = shoal_common::clean_path(str::from_utf8(&path).ok()?);
    (volume(stack, &path) == name).then_some(path)
}

pub(super) fn is_name(name: &str) -> bool {
    name.match_indices("_project-path").any(|(end, _)| path(&name[..end], name).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_name_gives_its_path_back(text in "[a2_.ä -][a2_./ä -]{0,12}") {
            let relative = shoal_common::clean_path(&text);
            prop_assert_eq!(path("shop", &volume("shop", &relative)), Some(relative));
        }
    }

    #[test]
    fn other_volumes_stand_for_no_path() {
        for name in [
            "shop_project-paths",
            "shop_project-path9",
            "blog_project-path.a",
            "shop_project-path.a.replaced-20270101",
        ] {
            assert_eq!(path("shop", name), None, "{name}");
        }
    }
}
