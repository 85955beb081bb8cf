//! Splits `--entrypoint` and `--args` of a service, and commands in stack files, into words.

use crate::FormError;

/// The words of a command, by the rules of a POSIX shell for blanks, quotes, backslashes and
/// comments. Nothing is expanded.
///
/// Docker's client has the same rules, except that it drops every backslash within double quotes,
/// and keeps a line break after a backslash.
pub fn words(text: &str) -> Result<Vec<String>, FormError> {
    // A script with Windows' line endings passes them on.
    let lines = text.trim_end_matches('\r').replace("\r\n", "\n");
    // The crate would keep this backslash. Docker's client refuses it.
    if lines.chars().rev().take_while(|c| *c == '\\').count() % 2 == 1 {
        return Err(FormError::Backslash(text.to_owned()));
    }
    shell_words::split(&lines).map_err(|_| FormError::OpenQuote(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_split_as_by_a_shell() {
        for (text, expected) in [
            ("a  b", &["a", "b"][..]),
            ("sh -c 'echo \"$A\"; x'", &["sh", "-c", "echo \"$A\"; x"]),
            (r#"a\ b "c\"d\n" '' e"f"g"#, &["a b", "c\"d\\n", "", "efg"]),
            (r#"sh -c 'a b' "c \" d" e\ f ''"#, &["sh", "-c", "a b", "c \" d", "e f", ""]),
            ("", &[]),
            ("a#b '#c' #comment\nd; > $E", &["a#b", "#c", "d;", ">", "$E"]),
            ("a \\\r\n b\r\nc\r", &["a", "b", "c"]),
        ] {
            assert_eq!(words(text).unwrap(), expected, "{text}");
        }
        assert!(words("'a").is_err() && words("a\\").is_err());
    }
}
