//! The patterns of `.dockerignore`. Pure.
use fast_glob::glob_match;
use shoal_common::clean_path;

/// The patterns in their order. The last one that matches a path, or a directory above it, decides.
#[derive(Default)]
pub(super) struct Ignored(Vec<Pattern>);

struct Pattern {
    glob: String,
    is_exception: bool,
}

impl Ignored {
    /// The error is a line that is no pattern. Leaving it out could send a file with secrets.
    pub(super) fn parse(text: &str) -> Result<Ignored, String> {
        let lines = text
            .trim_start_matches('\u{feff}')
            .split(['\n', '\r'])
            .filter(|line| !line.starts_with('#'));
        let patterns = lines.map(str::trim).filter(|line| !line.is_empty()).map(|line| {
            let rest = line.strip_prefix('!').map(str::trim);
            let path = clean_path(&format!("/{}", rest.unwrap_or(line)));
            let is_unclosed = path
                .rsplit_once('[')
                .is_some_and(|(before, after)| !before.ends_with('\\') && !after.contains(']'));
            if is_unclosed || rest == Some("") {
                return Err(format!("{line:?} is not a pattern"));
            }
            let parts = path[1..].split('/').map(|part| match part.strip_prefix("**") {
                Some(end) if !end.is_empty() => format!("**/*{end}"),
                _ => part.to_owned(),
            });
            // Docker's patterns have no alternatives in braces, and only one `!` at their beginning.
            let glob = Vec::from_iter(parts).join("/").replace('{', "\\{").replace('}', "\\}");
            let glob = if glob.starts_with('!') { format!("\\{glob}") } else { glob };
            Ok(Pattern { glob, is_exception: rest.is_some() })
        });
        patterns.collect::<Result<_, _>>().map(Ignored)
    }

    /// Whether a path, relative to the context, is left out.
    pub(super) fn has(&self, path: &str) -> bool {
        let matches = |pattern: &&Pattern| {
            let above = path.match_indices('/').map(|(end, _)| &path[..end]);
            above.chain([path]).any(|path| glob_match(&pattern.glob, path))
        };
        self.0.iter().rfind(matches).is_some_and(|pattern| !pattern.is_exception)
    }

    /// Whether an exception may bring back something in a directory that is left out.
    pub(super) fn may_spare_below(&self, directory: &str) -> bool {
        self.0.iter().filter(|pattern| pattern.is_exception).any(|pattern| {
            let mut parts = pattern.glob.split('/').zip(directory.split('/'));
            parts
                .find(|(glob, name)| *glob == "**" || !glob_match(glob, name))
                .is_none_or(|it| it.0 == "**")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn patterns_mean_what_they_mean_to_docker() {
        for (text, left_out, sent) in [
            ("# old\r.env\r*.md\r", ".env a.md", "old"),
            ("\u{feff}.env\r\n# *\r\n\r\n ./logs/ \r\n", ".env logs/a/b", "a/.env env #"),
            ("*/temp*\ntemp?", "a/temp.txt a/temp/x tempa", "temp a/b/temp"),
            ("**/*.pyc\n/build\n**.log", "a.pyc a/.b/c.pyc build/x a/b.log", "a/build pyc"),
            ("*.md\n!README*.md\nREADME-secret.md", "a.md README-secret.md", "README.md a/b.md"),
            ("*\n!src\nsrc/[^a]*.tmp", ".git/x a src/b.tmp", "src src/a.tmp src/b/c"),
            ("{a,b}", "{a,b}", "a b"),
        ] {
            let ignored = Ignored::parse(text).unwrap();
            assert_eq!(left_out.split(' ').find(|path| !ignored.has(path)), None, "{text}");
            assert_eq!(sent.split(' ').find(|path| ignored.has(path)), None, "{text}");
        }
        assert!(Ignored::parse("a[").is_err() && Ignored::parse("!").is_err());
    }

    proptest! {
        #[test]
        fn no_directory_with_a_file_to_send_is_skipped(
            text in "(!?(a|b|\\*|\\*\\*|\\?)(/(a|b|\\*|\\*\\*)){0,2}\n){1,4}",
            directory in "[ab](/[ab])?",
            file in "[ab](/[ab])?",
        ) {
            let ignored = Ignored::parse(&text).unwrap();
            let is_skipped = ignored.has(&directory) && !ignored.may_spare_below(&directory);
            let path = format!("{directory}/{file}");
            prop_assert!(!is_skipped || ignored.has(&path));
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[a!*?/\\[\\]\\\\{}.^é\n-]{0,20}", path in "[a/é]{1,6}") {
            let _ = Ignored::parse(&text).map(|it| (it.has(&path), it.may_spare_below(&path)));
        }
    }
}
