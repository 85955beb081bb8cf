//! Splits a Dockerfile into instructions, with their flags and here-documents. Pure.

use super::{MAX_INSTRUCTIONS, words::split};

#[derive(Debug, Default)]
pub(crate) struct Instruction {
    /// Number of its first line.
    pub(crate) number: usize,
    /// Its lines as written, without comments.
    pub(super) written: String,
    /// The same as one line.
    pub(crate) line: String,
    /// In upper case.
    pub(super) keyword: String,
    /// As written, such as `--from=build`.
    pub(super) flags: Vec<String>,
    /// The text after the flags.
    pub(super) arguments: String,
    pub(super) documents: Vec<Document>,
}

/// A here-document.
#[derive(Debug)]
pub(super) struct Document {
    /// The word that announces it, such as `<<-"END"`.
    pub(super) word: String,
    /// The word that ends it.
    pub(super) name: String,
    pub(super) text: String,
}

impl Instruction {
    pub(super) fn of_line(line: &str, escape: char) -> Instruction {
        let line = line.trim();
        let (keyword, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let mut rest = rest.trim_start();
        let mut flags = Vec::new();
        for flag in split(rest, escape).into_iter().take_while(|word| word.starts_with("--")) {
            rest = rest[flag.len()..].trim_start();
            flags.push(flag.to_owned());
        }
        Instruction {
            written: line.to_owned(),
            line: line.to_owned(),
            keyword: keyword.to_ascii_uppercase(),
            flags,
            arguments: rest.to_owned(),
            ..Instruction::default()
        }
    }

    /// The values of all flags with this name. A flag without a value has `true`.
    pub(super) fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        let flags = self.flags.iter().map(|flag| name_and_value(flag));
        flags.filter(move |(its, _)| *its == name).map(|(_, value)| value)
    }

    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.values(name).last()
    }

    /// The other flags as written, each followed by a blank.
    pub(super) fn flags_without(&self, names: &[&str]) -> String {
        let others = self.flags.iter().filter(|flag| !names.contains(&name_and_value(flag).0));
        others.flat_map(|flag| [flag, " "]).collect()
    }

    pub(super) fn error(&self, why: &str) -> String {
        format!("dockerfile parse error on line {}: {why}", self.number)
    }
}

fn name_and_value(flag: &str) -> (&str, &str) {
    let flag = flag.trim_start_matches('-');
    flag.split_once('=').unwrap_or((flag, "true"))
}

/// The character that continues lines, which a directive in the first lines may change.
pub(super) fn escape_of(text: &str) -> char {
    let mut directives = text.lines().map_while(|line| line.strip_prefix('#')?.split_once('='));
    let is_set = |(name, value): (&str, &str)| {
        name.trim().eq_ignore_ascii_case("escape") && value.trim() == "`"
    };
    if directives.any(is_set) { '`' } else { '\\' }
}

pub(super) fn instructions(text: &str, escape: char) -> Result<Vec<Instruction>, String> {
    let is_code =
        |(_, line): &(usize, &str)| !matches!(line.trim().chars().next(), None | Some('#'));
    let mut lines = (1..).zip(text.lines());
    let mut all = Vec::new();
    while let Some((number, first)) = lines.find(is_code) {
        let mut parts = vec![first.trim()];
        while parts.last().is_some_and(|part| part.ends_with(escape))
            && let Some((_, next)) = lines.find(is_code)
        {
            parts.push(next.trim_end());
        }
        let line = String::from_iter(parts.iter().map(|it| it.strip_suffix(escape).unwrap_or(it)));
        let written = parts.join("\n");
        let mut next = Instruction { number, written, ..Instruction::of_line(&line, escape) };
        next.documents = documents(&next, &mut lines, escape).map_err(|why| next.error(&why))?;
        all.push(next);
        if all.len() > MAX_INSTRUCTIONS {
            return Err(format!("the Dockerfile has more than {MAX_INSTRUCTIONS} instructions"));
        }
    }
    Ok(all)
}

/// Takes an instruction's here-documents from the lines after it.
fn documents<'a>(
    instruction: &Instruction,
    lines: &mut impl Iterator<Item = (usize, &'a str)>,
    escape: char,
) -> Result<Vec<Document>, String> {
    let mut all = Vec::new();
    if !["RUN", "COPY", "ADD", "ONBUILD"].contains(&instruction.keyword.as_str()) {
        return Ok(all);
    }
    let mut words = split(&instruction.arguments, escape).into_iter();
    // In `$((1 << 2))` the sign is a shift.
    let mut is_arithmetic = false;
    while let Some(word) = words.next() {
        let after = word.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix("<<");
        let Some(after) = after.filter(|after| !is_arithmetic && !after.contains('<')) else {
            is_arithmetic = (is_arithmetic || word.contains("((")) && !word.contains("))");
            continue;
        };
        let mut word = word.to_owned();
        let mut name = after.trim_start_matches('-');
        if name.is_empty() {
            name = words.next().unwrap_or_default();
            word = format!("{word} {name}");
        }
        let name = name.replace(['"', '\'', '\\'], "");
        let mut text = String::new();
        loop {
            let (_, line) =
                lines.next().ok_or_else(|| format!("no line {name:?} ends the here-document"))?;
            let line = if after.starts_with('-') { line.trim_start_matches('\t') } else { line };
            if line == name {
                break;
            }
            text.extend([line, "\n"]);
        }
        all.push(Document { word, name, text });
    }
    Ok(all)
}
