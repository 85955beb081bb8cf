//! Runs a test program and collects what it prints. A program that hangs is ended, so that the run
//! of all tests still comes to its result and names the test.

use crate::durations::{Ended, Stopwatch};
use anyhow::Context as _;
use std::{
    fs,
    io::{self, Read},
    process::{Command, ExitStatus, Stdio},
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

/// How long a program may print nothing.
pub(crate) const MAX_SILENCE: Duration = Duration::from_mins(15);
/// How often a silent program is checked for its end.
const POLL: Duration = Duration::from_millis(500);
/// Lines of a hung program's output that name its test.
const LAST_LINES: usize = 3;

/// What a command printed on both outputs, and how it ended.
pub(crate) struct Captured {
    /// The exit status, or where the program hung.
    pub(crate) end: Result<ExitStatus, String>,
    pub(crate) output: String,
    /// Duration and name of each test. They are right if the tests ran one at a time.
    pub(crate) tests: Vec<(Duration, String)>,
}

/// Runs a command without input until it ends, or has printed nothing for `max_silence`.
pub(crate) fn capture(
    command: &mut Command,
    name: &str,
    max_silence: Duration,
    on_result: impl FnMut(Ended<'_>),
) -> anyhow::Result<Captured> {
    follow(command, name, max_silence, |_| (), on_result)
}

/// Like [`capture`], and also prints the output as it arrives.
pub(crate) fn show(command: &mut Command, name: &str) -> anyhow::Result<Captured> {
    let print = |chunk: &[u8]| print!("{}", String::from_utf8_lossy(chunk));
    follow(command, name, MAX_SILENCE, print, |_| ())
}

fn follow(
    command: &mut Command,
    name: &str,
    max_silence: Duration,
    on_output: impl Fn(&[u8]),
    mut on_result: impl FnMut(Ended<'_>),
) -> anyhow::Result<Captured> {
    let (reader, writer) = io::pipe()?;
    command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    let mut child = command.spawn().with_context(|| format!("cannot start {name}"))?;
    // The command's copies of the writer would keep the pipe open.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let chunks = read_in_background(reader);
    let (mut printed, mut taken) = (Vec::new(), 0);
    let mut last_output = Instant::now();
    let mut stopwatch = Stopwatch::start(last_output);
    let mut status = None;
    let end = loop {
        match chunks.recv_timeout(POLL) {
            Ok(chunk) => {
                last_output = Instant::now();
                on_output(&chunk);
                printed.extend(chunk);
                while let Some(length) = printed[taken..].iter().position(|byte| *byte == b'\n') {
                    let line = String::from_utf8_lossy(&printed[taken..taken + length]);
                    if let Some(ended) = stopwatch.take(line.trim_end(), last_output) {
                        on_result(ended);
                    }
                    taken += length + 1;
                }
                continue;
            }
            Err(RecvTimeoutError::Disconnected) => break Ok(child.wait()?),
            Err(RecvTimeoutError::Timeout) => {}
        }
        // A process that a test has left behind keeps the pipe open for ever. The status is from the
        // round before, so the program's last output has been read.
        if let Some(status) = status {
            break Ok(status);
        }
        status = child.try_wait()?;
        if status.is_none() && last_output.elapsed() > max_silence {
            let place = place(&String::from_utf8_lossy(&printed), child.id());
            // A program that runs through sudo cannot be ended from here.
            if child.kill().is_ok() {
                child.wait()?;
            }
            break Err(format!("printed nothing for {max_silence:?} after\n{place}"));
        }
    };
    let output = String::from_utf8_lossy(&printed).into_owned();
    Ok(Captured { end, output, tests: stopwatch.tests })
}

fn read_in_background(mut reader: impl Read + Send + 'static) -> Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = [0; 8192];
        while let Ok(length @ 1..) = reader.read(&mut buffer)
            && sender.send(buffer[..length].to_vec()).is_ok()
        {}
    });
    receiver
}

/// The end of a program's output, and for each of its threads where it waits and what it has started.
fn place(output: &str, pid: u32) -> String {
    let mut lines: Vec<String> = output.lines().rev().take(LAST_LINES).map(str::to_owned).collect();
    lines.reverse();
    for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
        let read = |file| fs::read_to_string(thread.path().join(file)).unwrap_or_default();
        lines.push(format!("thread {} in {}", read("comm").trim_end(), read("wchan")));
        for child in read("children").split_whitespace() {
            let words = fs::read_to_string(format!("/proc/{child}/cmdline")).unwrap_or_default();
            lines.push(format!("  has started {:.200}", words.replace(['\0', '\n'], " ")));
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, max_silence: Duration) -> Captured {
        capture(Command::new("sh").args(["-c", script]), "sh", max_silence, |_| ()).unwrap()
    }

    #[test]
    fn what_a_program_prints_on_either_output_is_captured_and_it_has_no_input() {
        let captured = shell("cat; echo out; echo err >&2; exit 3", MAX_SILENCE);
        assert_eq!((captured.end.unwrap().code(), &*captured.output), (Some(3), "out\nerr\n"));
    }

    #[test]
    fn a_process_that_is_left_behind_is_not_waited_for() {
        let captured = shell("sleep 60 & echo $!", MAX_SILENCE);
        assert!(captured.end.unwrap().success());
        let kill = format!("kill {}", captured.output);
        assert!(shell(&kill, MAX_SILENCE).end.unwrap().success(), "it was still there");
    }

    #[test]
    fn a_program_that_hangs_is_ended_and_its_test_is_named() {
        let captured = shell("printf 'test stuck ... '; exec sleep 60", Duration::from_secs(3));
        let place = captured.end.unwrap_err();
        assert!(place.contains("test stuck ... \nthread sleep in"), "{place}");
    }
}
