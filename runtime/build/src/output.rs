//! Turns Buildah's output into the lines that Docker's clients know, and finds its error. Pure.

use crate::{
    buildah,
    error::{BuildError, FailedStep},
};
use shoal_common::short_id;

/// A longer line is passed on in pieces of about this size, bytes.
const MAX_LINE: usize = 16 << 10;
/// How Buildah's last words begin.
const ERROR: &str = "Error: ";
/// Buildah's warning is left out, as it sees only one stage.
pub(crate) const UNUSED: &str = "[Warning] one or more build args were not consumed:";
/// Follows a step that the cache had.
pub(crate) const CACHED: &str = " ---> Using cache\n";
/// The shell of an image that names none.
const DEFAULT_SHELL: &str = "/bin/sh -c";
/// Parts of its messages about what it does not know, in lower case.
const UNKNOWN: [&str; 5] = [
    "unknown flag",
    "only supports the",
    "invalid mount type",
    "flag provided but not defined",
    "mount option",
];

/// An instruction as Buildah gets it, and as the user has written it.
pub(crate) struct Alias {
    pub(crate) internal: String,
    pub(crate) shown: String,
}

/// `handle` takes what Buildah writes and returns text for the client; `finish` returns the rest.
#[derive(Default)]
pub(crate) struct Output {
    /// Comes before each step.
    prefix: String,
    aliases: Vec<Alias>,
    /// Of standard output and of standard error.
    unfinished: [Vec<u8>; 2],
    /// The last line of standard error, if it looks like an error. If another one follows, it was a step's.
    error: Option<String>,
    /// Whether a program was for another architecture.
    is_foreign: bool,
    /// Ids of the images that the cache had, at most one for each instruction.
    pub(crate) cached: Vec<String>,
    /// Whether the last line began a step.
    in_new_step: bool,
    /// The present step, as the user has written it.
    instruction: String,
    /// The stage's shell at that step, if it has its own.
    shell: Option<Vec<String>>,
}

impl Output {
    pub(crate) fn new(prefix: String, aliases: Vec<Alias>, shell: Option<Vec<String>>) -> Output {
        Output { prefix, aliases, shell, ..Output::default() }
    }

    pub(crate) fn handle(&mut self, bytes: &[u8], is_stderr: bool) -> Vec<String> {
        let mut texts = Vec::new();
        for piece in bytes.split_inclusive(|byte| b"\n\r".contains(byte)) {
            let unfinished = &mut self.unfinished[usize::from(is_stderr)];
            unfinished.extend(piece);
            if piece.ends_with(b"\n") || piece.ends_with(b"\r") || unfinished.len() > MAX_LINE {
                let line = String::from_utf8_lossy(&std::mem::take(unfinished)).into_owned();
                match is_stderr {
                    true => self.error_line(line, &mut texts),
                    false => self.line(line, &mut texts),
                }
            }
        }
        texts
    }

    fn error_line(&mut self, mut line: String, texts: &mut Vec<String>) {
        self.is_foreign |= line.to_ascii_lowercase().contains("exec format error");
        if is_about_storing(&line) || self.error.is_some() && line.trim().is_empty() {
            return;
        }
        texts.extend(self.error.take().map(red));
        // A step's last output may lack its newline.
        match line.find(ERROR).filter(|at| *at == 0 || line.contains(" STEP ")) {
            Some(at) => {
                texts.extend((at > 0).then(|| red(format!("{}\n", &line[..at]))));
                self.error = Some(line.split_off(at));
            }
            None => texts.push(red(line)),
        }
    }

    fn line(&mut self, line: String, texts: &mut Vec<String>) {
        let in_new_step = std::mem::take(&mut self.in_new_step);
        let step = line.strip_prefix("STEP ").and_then(|step| step.split_once(": "));
        if let Some((number, instruction)) = step {
            self.in_new_step = true;
            let alias = self.aliases.iter().find(|it| it.internal == instruction.trim_end());
            let shown = alias.map_or(instruction.to_owned(), |it| format!("{}\n", it.shown));
            texts.push(format!("{}Step {number} : {shown}", self.prefix));
            if let Some(words) = arguments_of(&shown, "SHELL").and_then(exec_form) {
                self.shell = Some(words);
            }
            self.instruction = shown;
        } else if let Some(id) = line.strip_prefix("--> Using cache ").filter(|_| in_new_step) {
            if self.cached.len() < crate::dockerfile::MAX_INSTRUCTIONS {
                self.cached.push(id.trim().to_owned());
            }
            texts.push(CACHED.to_owned());
        } else if let Some(id) = line.trim_end().strip_prefix("--> ").filter(|id| is_hex(id)) {
            texts.push(format!(" ---> {}\n", short_id(id)));
        } else if !is_about_storing(&line) && !line.starts_with(UNUSED) {
            texts.push(line);
        }
    }

    /// The last text, and if Buildah has failed its error, with a remedy if one is known.
    pub(crate) fn finish(&mut self, has_failed: bool) -> (Vec<String>, Option<BuildError>) {
        let mut texts = Vec::new();
        for is_stderr in [false, true] {
            if !self.unfinished[usize::from(is_stderr)].is_empty() {
                texts.extend(self.handle(b"\n", is_stderr));
            }
        }
        texts.extend(self.error.take_if(|_| !has_failed).map(red));
        let error = self.error.take().map(|error| {
            let error = error.trim_start_matches(ERROR).trim_end();
            let lower = error.to_ascii_lowercase();
            let remedy = if self.is_foreign {
                "; the step's program is for another architecture: build on a node of that one, or \
                 install qemu-user-static"
            } else if lower.contains("--keep-git-dir") && lower.contains("only supports the") {
                "; this node's Buildah cannot add a Git repository: install a newer one, or use \
                 RUN git clone or a docker-container builder"
            } else if UNKNOWN.iter().any(|words| lower.contains(words)) {
                "; this node's Buildah does not support that option: install a newer one, \
                 leave the option out, or use a docker-container builder"
            } else {
                ""
            };
            match self.failed_step(error, remedy) {
                Some(step) => BuildError::Step(step),
                None => buildah::failure(format!("{}{remedy}", self.as_written(error))),
            }
        });
        (texts, error)
    }

    /// `None` unless the error is the exit code of the present step's command.
    fn failed_step(&self, error: &str, remedy: &'static str) -> Option<FailedStep> {
        let (before, code) = error.rsplit_once(": exit status ")?;
        let code = code.parse().ok()?;
        if !before.trim_end_matches(": while running runtime").ends_with('"') {
            return None;
        }
        let mut arguments = arguments_of(&self.instruction, "RUN")?;
        while arguments.starts_with("--") {
            arguments = arguments.split_once(char::is_whitespace)?.1.trim_start();
        }
        let command = match (exec_form(arguments), &self.shell) {
            (Some(words), _) => words.join(" "),
            (None, Some(shell)) => format!("{} {arguments}", shell.join(" ")),
            (None, None) => format!("{DEFAULT_SHELL} {arguments}"),
        };
        Some(FailedStep { command, code, remedy })
    }

    /// Puts the user's instruction into an error. Buildah quotes one in JSON form without its syntax.
    fn as_written(&self, error: &str) -> String {
        let replaced = self.aliases.iter().find_map(|Alias { internal, shown }| {
            let plain = internal.split_once(" [").and_then(|(start, list)| {
                let words: Vec<String> = serde_json::from_str(&format!("[{list}")).ok()?;
                Some(format!("{start} {}", words.join(" ")))
            });
            let quoted = format!("STEP \"{}\"", plain.as_ref().unwrap_or(internal));
            error.contains(&quoted).then(|| error.replace(&quoted, &format!("STEP \"{shown}\"")))
        });
        replaced.unwrap_or_else(|| error.to_owned())
    }
}

/// What follows the keyword, if the instruction has that one.
fn arguments_of<'a>(instruction: &'a str, keyword: &str) -> Option<&'a str> {
    let (first, rest) = instruction.split_once(char::is_whitespace)?;
    first.eq_ignore_ascii_case(keyword).then(|| rest.trim())
}

/// The words of arguments in JSON form. `None` for text that a shell reads.
fn exec_form(arguments: &str) -> Option<Vec<String>> {
    serde_json::from_str(arguments).ok()
}

/// Docker's clients get standard error in this form.
fn red(text: String) -> String {
    format!("\x1b[91m{text}\x1b[0m")
}

fn is_hex(text: &str) -> bool {
    text.len() > 10 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether a line tells of Buildah's own store, in which the user has no image.
fn is_about_storing(line: &str) -> bool {
    const LINES: [&str; 4] = [
        "COMMIT",
        "Getting image source signatures",
        "Writing manifest to image destination",
        "Storing signatures",
    ];
    LINES.contains(&line.trim_end())
        || ["Copying blob sha256:", "Copying config sha256:"].iter().any(|it| line.starts_with(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(written: &str) -> (String, Option<String>) {
        let has_failed = written.contains(ERROR);
        let alias = Alias { internal: "FROM 4449537b".into(), shown: "FROM app:1".into() };
        let mut output = Output::new("[1/2] ".to_owned(), vec![alias], None);
        let pieces = written.as_bytes().chunks(7);
        let mut texts = Vec::from_iter(pieces.flat_map(|piece| output.handle(piece, has_failed)));
        let (rest, error) = output.finish(has_failed);
        texts.extend(rest);
        (texts.concat(), error.map(|error| error.to_string()))
    }

    #[test]
    fn steps_are_shown_as_by_docker() {
        let written = "STEP 1/2: FROM 4449537b\nSTEP 2/2: RUN é\n--> Using cache 12ab\n\
            --> 0123456789abcdef\nCOMMIT\nStoring signatures\nlast";
        let expected = "[1/2] Step 1/2 : FROM app:1\n[1/2] Step 2/2 : RUN é\n ---> Using cache\n \
            ---> 0123456789ab\nlast\n";
        assert_eq!(all(written), (expected.to_owned(), None));
    }

    #[test]
    fn only_the_last_error_is_buildahs() {
        let (text, error) = all("Error: of npm\nno endError: building at STEP \"RUN x\": 1\n");
        assert_eq!(text, red("Error: of npm\n".into()) + &red("no end\n".into()));
        assert_eq!(error.unwrap(), "building at STEP \"RUN x\": 1");
    }

    #[test]
    fn what_buildah_lacks_is_named_with_the_remedy() {
        for (written, remedy) in [
            ("Error: COPY only supports the --chmod flag\n", "does not support that option"),
            ("Error: ADD --keep-git-dir=false: ADD only supports the --chmod flag\n", "git clone"),
            ("exec /bin/sh: exec format error\nError: exit status 1\n", "another architecture"),
        ] {
            assert!(all(written).1.unwrap().contains(remedy), "{written}");
        }
    }

    #[test]
    fn a_failed_command_is_reported_in_dockers_words() {
        for (steps, command) in [
            (&["RUN exit 7"][..], "/bin/sh -c exit 7"),
            (&["run --network=none  [ -f x ]"], "/bin/sh -c [ -f x ]"),
            (&[r#"RUN ["false", "x"]"#], "false x"),
            (&[r#"SHELL ["bash", "-ec"]"#, "RUN exit 7"], "bash -ec exit 7"),
        ] {
            let mut output = Output::default();
            for step in steps {
                output.handle(format!("STEP 2/2: {step}\n").as_bytes(), false);
            }
            let error = "Error: building at STEP \"RUN x\": while running runtime: exit status 7\n";
            output.handle(error.as_bytes(), true);
            let expected = format!("The command '{command}' returned a non-zero code: 7");
            assert_eq!(output.finish(true).1.unwrap().to_string(), expected);
        }
    }

    #[test]
    fn a_line_without_end_is_not_kept() {
        let mut output = Output::default();
        assert_eq!(output.handle(&[b'x'; MAX_LINE + 1], false).len(), 1);
    }
}
