//! Finds the steps in the lines that Docker's classic builder prints. Pure.

/// How standard error is marked in those lines.
const RED: &str = "\x1b[91m";
const RESET: &str = "\x1b[0m";
/// BuildKit does not warn of this, and Compose passes the same arguments to all services.
const UNUSED_ARGUMENTS: &str = "[Warning] one or more build args were not consumed:";

/// What a line means.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Line<'a> {
    /// A step with this name begins.
    Step(String),
    /// The present step is taken from the cache.
    Cached,
    Stdout(&'a str),
    Stderr(&'a str),
    /// BuildKit shows nothing like it.
    Hidden,
}

impl Line<'_> {
    pub(crate) fn read(line: &str) -> Line<'_> {
        if let Some(text) = line.strip_prefix(RED).and_then(|text| text.strip_suffix(RESET)) {
            return Line::Stderr(text);
        }
        match line.trim_end().strip_prefix(" ---> ") {
            Some("Using cache") => Line::Cached,
            Some(id) if id.bytes().all(|byte| byte.is_ascii_hexdigit()) => Line::Hidden,
            _ if line.starts_with(UNUSED_ARGUMENTS) => Line::Hidden,
            _ => step(line).map_or(Line::Stdout(line), Line::Step),
        }
    }
}

/// `[1/2] Step 3/4 : RUN make` becomes `[stage-1 3/4] RUN make`.
fn step(line: &str) -> Option<String> {
    let (stage, line) = match line.strip_prefix('[').and_then(|line| line.split_once("] ")) {
        Some((stage, line)) => match stage.split_once('/') {
            Some((number, _)) => (format!("stage-{number} "), line),
            None => (format!("{stage} "), line),
        },
        None => (String::new(), line),
    };
    let (position, instruction) = line.strip_prefix("Step ")?.split_once(" : ")?;
    let is_position = position.bytes().all(|byte| byte.is_ascii_digit() || byte == b'/');
    is_position.then(|| format!("[{stage}{position}] {}", instruction.trim_end()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_get_buildkits_names_and_their_output_stays_as_it_is() {
        let step = |name: &str| Line::Step(name.to_owned());
        for (line, meaning) in [
            ("Step 2/3 : RUN a : b\n", step("[2/3] RUN a : b")),
            ("[1/2] Step 1/3 : FROM a\n", step("[stage-1 1/3] FROM a")),
            ("[download] Step 2/2 : ADD\n", step("[download 2/2] ADD")),
            (" ---> Using cache\n", Line::Cached),
            (" ---> 0123456789ab\n", Line::Hidden),
            (" ---> done\n", Line::Stdout(" ---> done\n")),
            ("Step one : mix\n", Line::Stdout("Step one : mix\n")),
            ("\x1b[91mStep 1/2 : x\n\x1b[0m", Line::Stderr("Step 1/2 : x\n")),
        ] {
            assert_eq!(Line::read(line), meaning, "{line}");
        }
    }
}
