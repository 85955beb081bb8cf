//! Where a copy goes, as Docker decides it. Pure.
use crate::{
    error::CliError,
    paths::{names_directory, split},
};

/// Where the copied files are, and where they go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Argument<'a> {
    Local(&'a str),
    Container(&'a str, &'a str),
}

impl Argument<'_> {
    /// `CONTAINER:PATH`, or a path here. One with a colon begins with a slash or a dot.
    pub(crate) fn parse(text: &str) -> Argument<'_> {
        match text.split_once(':') {
            Some((container, path)) if !text.starts_with(['/', '.']) && !container.is_empty() => {
                Argument::Container(container, path)
            }
            _ => Argument::Local(text),
        }
    }
}

/// What exists at a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Existing {
    Directory,
    File,
}

/// The directory to extract to, and the name that the source gets in it. It is `.` if only the
/// content of the source is copied.
pub(super) fn place(
    source: (&str, Existing),
    destination: &str,
    existing: Option<Existing>,
) -> Result<(String, String), CliError> {
    let (name, kind) = source;
    match (existing, kind) {
        (Some(Existing::Directory), _) => Ok((destination.to_owned(), name.to_owned())),
        (Some(Existing::File), Existing::Directory) => {
            Err(CliError::usage("cannot copy directory"))
        }
        (None, Existing::File) if names_directory(destination) => {
            Err(CliError::usage("no such directory"))
        }
        _ => Ok(split(destination)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Existing::{Directory, File};

    #[test]
    fn a_colon_follows_a_container() {
        assert_eq!(Argument::parse("web:/a:b"), Argument::Container("web", "/a:b"));
        for local in ["/a:b", "./a:b", "a", "-", ":b"] {
            assert_eq!(Argument::parse(local), Argument::Local(local));
        }
    }

    #[test]
    fn the_place_depends_on_what_exists() {
        for (source, destination, existing, place_and_name) in [
            (("a", File), "/d", Some(Directory), Some(("/d", "a"))),
            (("a", File), "/d/f", Some(File), Some(("/d", "f"))),
            (("a", File), "/d/f", None, Some(("/d", "f"))),
            (("a", File), "/d/f/", None, None),
            (("a", Directory), "/d", Some(Directory), Some(("/d", "a"))),
            ((".", Directory), "/d", Some(Directory), Some(("/d", "."))),
            (("a", Directory), "/d/f", Some(File), None),
            (("a", Directory), "/d/f/", None, Some(("/d", "f"))),
            ((".", Directory), "/d/f", None, Some(("/d", "f"))),
        ] {
            let found = place(source, destination, existing).ok();
            let expected = place_and_name.map(|(d, n)| (d.to_owned(), n.to_owned()));
            assert_eq!(found, expected, "{source:?} {destination} {existing:?}");
        }
    }
}
