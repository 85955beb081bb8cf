//! Files such as `.env`, with the variables of a stack file. They are read as Compose reads them.

use super::{
    LineError, Variable,
    interpolate::{self, Unset},
    size::Budget,
};
use std::{collections::BTreeMap, io};

/// The warning for a file that uses unset variables. Their names may be parts of passwords.
pub const UNSET: &str =
    "a $ in a value refers to a variable that is not set; single quotes keep a value as it is";

/// The text of such a file. Its comments may be in another encoding than UTF-8.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    let lines = lines.flat_map(|line| match str::from_utf8(line) {
        Err(_) if line.trim_ascii_start().starts_with(b"#") => &b"\n"[..],
        _ => line,
    });
    super::decode(lines.copied().collect())
}

/// Adds the variables of a file to `known`. Values may use those of `outer`, and earlier ones. An
/// error names the line, but not its value, which may be a password.
pub fn read(
    text: &str,
    outer: Variable<'_>,
    known: &mut BTreeMap<String, String>,
) -> Result<Unset, LineError> {
    let budget = Budget::default();
    let mut unset = Unset::new();
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut lines = text.trim_start_matches('\u{feff}').lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        let wrong = |what: &str| LineError { line: number, reason: what.to_owned() };
        let line = line.trim_start();
        let line = line.strip_prefix("export ").or(line.strip_prefix("export\t")).unwrap_or(line);
        let Some((name, given)) = line.split_once(['=', ':']).filter(|_| !line.starts_with('#'))
        else {
            // A name alone passes on the value from outside.
            let name = line.trim();
            known.extend(outer(name).map(|value| (name.to_owned(), value)));
            continue;
        };
        let name = name.trim();
        if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c.is_control()) {
            return Err(wrong("write NAME=VALUE"));
        }
        let value = match given.trim_start().split_at_checked(1) {
            Some((quote @ ("'" | "\""), rest)) => {
                let further = lines.by_ref().flat_map(|(line, _)| "\n".chars().chain(line.chars()));
                let value = quoted(quote == "'", rest.chars().chain(further));
                value.ok_or_else(|| wrong("its quote is not closed"))?
            }
            _ => given.split(" #").next().unwrap_or_default().trim().to_owned(),
        };
        let variable = |name: &str| outer(name).or(known.get(name).cloned());
        let value = interpolate::text(&value, &variable, &mut unset).map_err(|e| wrong(&e))?;
        budget.spend(value.len()).map_err(|error| wrong(&error.to_string()))?;
        known.insert(name.to_owned(), value);
    }
    Ok(unset)
}

/// The text up to the closing quote, with `$$` for each dollar sign that begins no variable.
fn quoted(is_literal: bool, mut rest: impl Iterator<Item = char>) -> Option<String> {
    let (quote, mut text) = (if is_literal { '\'' } else { '"' }, String::new());
    loop {
        match rest.next()? {
            c if c == quote => return Some(text),
            '$' if is_literal => text.push_str("$$"),
            '\\' => match (rest.next()?, is_literal) {
                (c, _) if c == quote => text.push(c),
                ('$', true) => text.push_str("\\$$"),
                ('$', false) => text.push_str("$$"),
                ('n', false) => text.push('\n'),
                ('r', false) => text.push('\r'),
                ('t', false) => text.push('\t'),
                ('\\', false) => text.push('\\'),
                (c, _) => text.extend(['\\', c]),
            },
            c => text.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::proptest;

    fn value_of_a(text: &str) -> Result<Option<String>, String> {
        let mut known = BTreeMap::new();
        read(text, &|name| (name == "OUT").then(|| "outer".to_owned()), &mut known)
            .map_err(|e| e.to_string())?;
        Ok(known.remove("A"))
    }

    #[test]
    fn values_are_those_that_compose_reads() {
        for (text, expected) in [
            ("\u{feff}A=1\r\n\r\n# A=2\r\n", "1"),
            (" export A = two words # remark", "two words"),
            ("A=1\rB=2", "1"),
            ("A=pa$1$", "pa$1$"),
            ("A=a#b", "a#b"),
            ("A= # nothing", ""),
            ("A: http://x", "http://x"),
            ("B=b\nOUT=own\nA=\"$B ${OUT}\\t\\\"\\$B\" # remark", "b outer\t\"$B"),
            ("A='$2y$B\\n'", "$2y$B\\n"),
            ("B='x\r\ny'\r\nA=$B", "x\ny"),
        ] {
            assert_eq!(value_of_a(text).unwrap().as_deref(), Some(expected), "{text}");
        }
        assert_eq!(value_of_a("\nA='secret").unwrap_err(), "line 2: its quote is not closed");
        assert_eq!(decode(b"# caf\xe9\nA=1").unwrap(), "\nA=1");
        assert!(decode(b"A=caf\xe9").is_err());
        let doubling = format!("A=x{}", "\nA=$A$A".repeat(64));
        assert!(value_of_a(&doubling).unwrap_err().contains("more than"));
    }

    proptest! {
        #[test]
        fn single_quotes_keep_any_text(text in "[^'\\\\\r]*") {
            assert_eq!(value_of_a(&format!("A='{text}'")), Ok(Some(text)));
        }

        #[test]
        fn any_file_is_read_or_refused_by_its_line(text in "[Aé=:'\"$\\\\{}# \n-]{0,30}") {
            assert!(value_of_a(&text).err().is_none_or(|refusal| refusal.starts_with("line ")));
        }
    }
}
