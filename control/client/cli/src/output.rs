//! Printing for a command line. The reader may close the pipe at any time (`shoal ps | head -1`).
//! Then the program ends without a message, with the exit code that a shell has for it. These
//! macros replace those of the standard library, which panic.
//!
//! Much of what is printed are the words of others: names, labels, errors of programs. On a terminal
//! their control characters are shown and not carried out ([`visible`]).
pub(crate) mod footer;

use crate::{
    demux::Origin,
    error::{CliError, CliResult},
};
use std::{
    borrow::Cow,
    fmt::Arguments,
    io::{self, ErrorKind, IsTerminal, Write},
    process::exit,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

/// A shell's exit code for a program that SIGPIPE (13) ended.
const NO_READER: u8 = 128 + 13;

static IS_DIVERTED: AtomicBool = AtomicBool::new(false);

/// While it exists, standard output is kept free for a container's own output.
pub(crate) struct Diversion;

/// Sends everything that is printed to standard error.
pub(crate) fn divert() -> Diversion {
    IS_DIVERTED.store(true, Relaxed);
    Diversion
}

impl Drop for Diversion {
    fn drop(&mut self) {
        IS_DIVERTED.store(false, Relaxed);
    }
}

/// Writes to standard output.
pub(crate) fn out(text: Arguments<'_>) {
    if IS_DIVERTED.load(Relaxed) {
        return err(text);
    }
    let is_terminal = io::stdout().is_terminal();
    match footer::above(|| write(&mut io::stdout().lock(), is_terminal, text)) {
        Ok(()) => {}
        Err(e) if e.kind() == ErrorKind::BrokenPipe => exit(NO_READER.into()),
        Err(e) => {
            err(format_args!("cannot write: {e}\n"));
            exit(1);
        }
    }
}

/// Writes to standard error. A failure cannot be reported.
pub(crate) fn err(text: Arguments<'_>) {
    let is_terminal = io::stderr().is_terminal();
    let _ = footer::above(|| write(&mut io::stderr().lock(), is_terminal, text));
}

fn write(to: &mut impl Write, is_terminal: bool, text: Arguments<'_>) -> io::Result<()> {
    match is_terminal {
        true => to.write_all(visible(&text.to_string()).as_bytes()),
        false => to.write_fmt(text),
    }
}

/// A text that cannot move the cursor, hide other lines, or change the terminal's title or settings.
/// Line ends, tabs, and colours remain, which a `--format` may have.
pub(crate) fn visible(text: &str) -> Cow<'_, str> {
    let acts = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    if !text.contains(acts) {
        return text.into();
    }
    let (mut out, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = rest.find(acts) {
        let (before, found) = rest.split_at(at);
        out.push_str(before);
        let harmless = harmless(found);
        out.push_str(&found[..harmless]);
        rest = &found[harmless..];
        if harmless == 0 {
            let mut chars = found.chars();
            out.extend(chars.next().into_iter().flat_map(char::escape_debug));
            rest = chars.as_str();
        }
    }
    out.push_str(rest);
    out.into()
}

/// Length of the line end, or of the sequence for a colour or font (`SGR` in ECMA-48), with which a
/// text begins; 0 if there is none.
fn harmless(text: &str) -> usize {
    if text.starts_with("\r\n") {
        return 2;
    }
    let Some(parameters) = text.strip_prefix("\x1b[") else { return 0 };
    let rest = parameters.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
    if rest.starts_with('m') { text.len() - rest.len() + 1 } else { 0 }
}

/// Writes to the standard stream that bytes of a container belong to. The caller may have changed
/// the terminal's mode, so this never ends the program.
pub(crate) fn put(origin: Origin, bytes: &[u8]) -> CliResult<()> {
    let failed = |e: io::Error| match e.kind() {
        ErrorKind::BrokenPipe => CliError::Silent(NO_READER),
        _ => CliError::io("cannot write", e),
    };
    match origin {
        Origin::Out => {
            let mut out = io::stdout().lock();
            out.write_all(bytes).and_then(|()| out.flush()).map_err(failed)
        }
        Origin::Err => io::stderr().write_all(bytes).map_err(failed),
        Origin::System => {
            Err(CliError::io("error from daemon in stream", String::from_utf8_lossy(bytes)))
        }
    }
}

macro_rules! print {
    ($($text:tt)*) => { $crate::output::out(format_args!($($text)*)) };
}

macro_rules! println {
    () => { $crate::output::out(format_args!("\n")) };
    ($($text:tt)*) => { $crate::output::out(format_args!("{}\n", format_args!($($text)*))) };
}

macro_rules! eprint {
    ($($text:tt)*) => { $crate::output::err(format_args!($($text)*)) };
}

/// For errors and warnings: huge values in them are cut.
macro_rules! eprintln {
    () => { $crate::output::err(format_args!("\n")) };
    ($($text:tt)*) => {
        $crate::output::err(format_args!("{}\n", shoal_common::shortened(&format!($($text)*))))
    };
}

#[cfg(test)]
mod tests;
