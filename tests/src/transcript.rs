//! Transcripts: shell commands with the output that is expected of them.
//!
//! A transcript is a text file. A line `$ COMMAND` starts a command, and lines `> MORE` directly
//! after it continue it. The lines that follow are its output, standard error after standard
//! output, and `[exit N]` if it fails. `#` starts a comment. A line that begins with `[docker] ` or
//! `[shoal] ` is printed by that daemon only.
//!
//! What differs from run to run is replaced in the output, `<id>` for example, and columns are
//! separated by three spaces.

use crate::Outcome;
use regex::Regex;
use serde_json::Value;
use std::{fmt::Write as _, sync::LazyLock};

/// Names of the daemons in transcripts.
const DAEMONS: [&str; 2] = ["docker", "shoal"];

/// Patterns in the output, in the order of their replacement.
const RULES: [(&str, &str); 20] = [
    (r"SWMTKN-1-[0-9a-z]{50}-[0-9a-z]{25}", "<token>"),
    (r"sha256:[0-9a-f]{64}", "<digest>"),
    (r"\b[0-9a-f]{64}\b", "<id>"),
    // Short ids of containers and images.
    (r"\b[0-9a-f]{12}\b", "<id>"),
    // Ids of a swarm's objects. In the first column of tables they are shortened.
    (r"\b[0-9a-z]{25}\b", "<id>"),
    (r"(?m)^[0-9a-z]{12}( |$)", "<id>$1"),
    (r"\b20\d\d-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?( ?(Z|[+-]\d\d:?\d\d))?( UTC| utc)?", "<time>"),
    (
        r"\b([Ll]ess than a|[Aa]bout an?|\d+) (second|minute|hour|day|week|month|year)s?\b",
        "<duration>",
    ),
    (r"\b\d+(\.\d+)?([kKMG]i?)?B\b", "<size>"),
    (r#"("[Ss]ize": |size: )\d+"#, "$1<size>"),
    (r"\b\d+\.\d+%", "<percent>"),
    (r"\bexecDuration=\d+", "execDuration=<number>"),
    (r#""Index": \d+"#, r#""Index": <number>"#),
    (r#""Pid": [1-9]\d*"#, r#""Pid": <number>"#),
    (r"\b([0-9a-f]{2}:){5}[0-9a-f]{2}\b", "<mac>"),
    // Not every host's CPUs have these.
    (r#",\n *"/sys/devices/system/cpu/cpu\d+/thermal_throttle""#, ""),
    // Clients older than version 28 end their errors like this, and name the command's help.
    (r"(?m)^(docker: .*)\.$", "$1"),
    (r"(?m)^(See|Run) 'docker .*--help'.*\n?", ""),
    (r"\t", "   "),
    (r"(\S) {3,}", "$1   "),
];

static COMPILED: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    let compile = |pattern| Regex::new(pattern).expect("a test uses every pattern");
    RULES.map(|(pattern, replacement)| (compile(pattern), replacement)).into()
});

/// The commands and expected outputs of one file.
#[derive(Debug)]
pub struct Transcript(Vec<Step>);

#[derive(Debug, PartialEq, Eq)]
struct Step {
    command: String,
    expected: Vec<String>,
}

impl Transcript {
    /// Parses a transcript, with the output expected of this daemon: `docker` or `shoal`.
    pub fn parse(text: &str, daemon: &str) -> Self {
        let mut steps: Vec<Step> = Vec::new();
        let mut in_comment = true;
        for line in text.lines() {
            if let Some(command) = line.strip_prefix("$ ") {
                steps.push(Step { command: command.to_owned(), expected: Vec::new() });
                in_comment = false;
            } else if line.starts_with('#') {
                in_comment = true;
            } else if let Some(step) = steps.last_mut().filter(|_| !in_comment) {
                match line.strip_prefix("> ") {
                    Some(more) if step.expected.is_empty() => step.command += &format!("\n{more}"),
                    _ => step.expected.extend(printed_by(daemon, line)),
                }
            }
        }
        for step in &mut steps {
            trim_end(&mut step.expected);
        }
        Self(steps)
    }

    /// Runs all commands. Returns those whose output differs, with the differences.
    pub fn differences(
        &self,
        mut run: impl FnMut(&str) -> anyhow::Result<Outcome>,
    ) -> anyhow::Result<String> {
        let mut report = String::new();
        for step in &self.0 {
            let printed = lines_of(&run(&step.command)?);
            if printed != step.expected {
                writeln!(report, "$ {}\n{}", step.command, difference(&step.expected, &printed))?;
            }
        }
        Ok(report)
    }
}

/// Returns an expected line as `daemon` prints it. `None` if only another daemon prints it.
fn printed_by(daemon: &str, line: &str) -> Option<String> {
    for other in DAEMONS {
        if let Some(rest) = line.strip_prefix(&format!("[{other}]")) {
            return (other == daemon).then(|| rest.strip_prefix(' ').unwrap_or(rest).to_owned());
        }
    }
    Some(line.to_owned())
}

/// Returns the output of a command as in a transcript.
fn lines_of(outcome: &Outcome) -> Vec<String> {
    let mut lines = redacted(&outcome.stdout);
    lines.extend(redacted(&outcome.stderr));
    match outcome.status.code() {
        Some(0) => {}
        Some(code) => lines.push(format!("[exit {code}]")),
        None => lines.push(format!("[{}]", outcome.status)),
    }
    lines
}

/// Replaces what differs from run to run. JSON is indented, with sorted keys.
fn redacted(text: &str) -> Vec<String> {
    let json = serde_json::from_str::<Value>(text).ok();
    let json = json.filter(|value| value.is_array() || value.is_object());
    let mut text = json.map_or_else(|| text.to_owned(), |value| format!("{value:#}"));
    for (pattern, replacement) in COMPILED.iter() {
        text = pattern.replace_all(&text, *replacement).into_owned();
    }
    let mut lines: Vec<String> = text.split('\n').map(|line| line.trim_end().to_owned()).collect();
    trim_end(&mut lines);
    lines
}

/// Removes empty lines at the end.
fn trim_end(lines: &mut Vec<String>) {
    while lines.last().is_some_and(String::is_empty) {
        lines.pop();
    }
}

/// Returns the lines from the first difference to the last.
fn difference(expected: &[String], printed: &[String]) -> String {
    let same = expected.iter().zip(printed).take_while(|(a, b)| a == b).count();
    let (expected, printed) = (&expected[same..], &printed[same..]);
    let after = expected.iter().rev().zip(printed.iter().rev()).take_while(|(a, b)| a == b).count();
    let missing = expected[..expected.len() - after].iter().map(|line| format!("- {line}\n"));
    let added = printed[..printed.len() - after].iter().map(|line| format!("+ {line}\n"));
    missing.chain(added).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{os::unix::process::ExitStatusExt as _, process::ExitStatus};

    const TEXT: &str = "# A comment.\n\n$ cat <<END\n> a\n> END\na\n\n$ docker ps\n[docker] 1\n\
                        [shoal] 2\n[shoal]\n\n  3\n\n# Another one,\nof two lines.\n$ true\n";

    fn outcome(stdout: &str, code: i32) -> Outcome {
        let status = ExitStatus::from_raw(code << 8);
        let (stdout, stderr) = (stdout.to_owned(), String::new());
        Outcome { command: String::new(), status, stdout, stderr }
    }

    #[test]
    fn a_transcript_has_what_each_daemon_prints() {
        let expected = |daemon: &str| {
            let steps = Transcript::parse(TEXT, daemon).0.into_iter();
            steps.map(|step| (step.command, step.expected.join("|"))).collect::<Vec<_>>()
        };
        let step = |command: &str, output: &str| (command.to_owned(), output.to_owned());
        let first = step("cat <<END\na\nEND", "a");
        let of_docker = [first.clone(), step("docker ps", "1||  3"), step("true", "")];
        assert_eq!(expected("docker"), of_docker);
        assert_eq!(expected("shoal"), [first, step("docker ps", "2|||  3"), step("true", "")]);
    }

    #[test]
    fn what_differs_from_run_to_run_is_replaced() {
        let id = "0123456789ab".repeat(6);
        for (printed, expected) in [
            (&id[..64], "<id>"),
            (&id[..12], "<id>"),
            (&format!("sha256:{}", &id[..64]), "<digest>"),
            ("zj2ocf4pld24   web        2/2  ", "<id>   web   2/2"),
            ("Up Less than a second, 3 hours ago", "Up <duration>, <duration> ago"),
            ("2026-12-24T04:50:00.639Z 2026-12-24 04:50:00 +0000 UTC", "<time> <time>"),
            ("0001-01-01T00:00:00Z", "0001-01-01T00:00:00Z"),
            ("1.98MB of 23.5GiB (0B), 0.15%", "<size> of <size> (<size>), <percent>"),
            ("  \"Pid\": 0,\n  \"Pid\": 17", "  \"Pid\": 0,|  \"Pid\": <number>"),
            (
                r#"["/sys/firmware", "/sys/devices/system/cpu/cpu10/thermal_throttle"]"#,
                "[|  \"/sys/firmware\"|]",
            ),
            ("docker: no.\nSee 'docker run --help'.", "docker: no"),
            ("docker: no\n\nRun 'docker run --help' for more information", "docker: no"),
            ("{\"b\":1,\"a\":[]}", "{|  \"a\": [],|  \"b\": 1|}"),
        ] {
            assert_eq!(redacted(printed).join("|"), expected, "{printed}");
        }
    }

    #[test]
    fn only_lines_that_differ_are_reported() {
        let transcript = Transcript::parse("$ a\n1\n2\n3\n\n$ b\n[exit 3]\n", "shoal");
        let run = |output: &'static str| {
            transcript.differences(|command| {
                Ok(if command == "a" { outcome(output, 0) } else { outcome("", 3) })
            })
        };
        assert_eq!(run("1\n2\n3\n").unwrap(), "");
        assert_eq!(run("1\n4\n5\n3\n").unwrap(), "$ a\n- 2\n+ 4\n+ 5\n\n");
    }
}
