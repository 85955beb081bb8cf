//! This program's terminal: raw mode, what is typed, and its size.
use crate::{
    client::Client,
    error::{CliError, CliResult},
};
use bytes::Bytes;
use rustix::termios::{self, LocalModes, OptionalActions, Termios};
use std::{
    io::{IsTerminal, Read, stdin, stdout},
    thread,
    time::Duration,
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    time::sleep,
};

/// Moves the cursor to the top left; clears the screen below; clears the rest of a line (ECMA-48).
pub(crate) const HOME: &str = "\x1b[H";
pub(crate) const CLEAR_BELOW: &str = "\x1b[J";
pub(crate) const CLEAR_LINE: &str = "\x1b[K";
/// Bytes read at once.
const CHUNK: usize = 16 << 10;
/// Chunks of input that may wait for their reader.
const QUEUE: usize = 16;
/// Attempts to set the size of a terminal whose process does not run yet.
const RESIZE_ATTEMPTS: u32 = 10;

/// The terminal in raw mode, or without echo. The previous mode is restored when dropped.
pub(crate) struct RawMode(Termios);

impl RawMode {
    pub(crate) fn enter() -> CliResult<RawMode> {
        RawMode::change(Termios::make_raw)
    }

    /// Only hides what is typed.
    pub(crate) fn without_echo() -> CliResult<RawMode> {
        RawMode::change(|mode| mode.local_modes.remove(LocalModes::ECHO))
    }

    fn change(edit: impl FnOnce(&mut Termios)) -> CliResult<RawMode> {
        let failed = |e| CliError::io("cannot change the terminal's mode", e);
        let before = termios::tcgetattr(stdin()).map_err(failed)?;
        let mut changed = before.clone();
        edit(&mut changed);
        termios::tcsetattr(stdin(), OptionalActions::Now, &changed).map_err(failed)?;
        Ok(RawMode(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // Fails if the terminal was closed, which does not matter.
        let _ = termios::tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}

/// Docker's check before a process gets a terminal and this program's input.
pub(crate) fn check_input(input: bool, tty: bool) -> CliResult<()> {
    match input && tty && !stdin().is_terminal() {
        true => Err(CliError::usage("the input device is not a TTY")),
        false => Ok(()),
    }
}

/// Standard input, read by a thread, since reading a terminal cannot be cancelled. The thread ends
/// with the program.
pub(crate) fn standard_input() -> mpsc::Receiver<Bytes> {
    let (sender, receiver) = mpsc::channel(QUEUE);
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK];
        while let Ok(n @ 1..) = stdin().lock().read(&mut buffer) {
            if sender.blocking_send(Bytes::copy_from_slice(&buffer[..n])).is_err() {
                return;
            }
        }
    });
    receiver
}

/// Rows and columns of this program's terminal, if its output or its input is one.
pub(crate) fn size() -> Option<[u16; 2]> {
    let size = termios::tcgetwinsize(stdout()).or_else(|_| termios::tcgetwinsize(stdin())).ok()?;
    Some([size.ws_row, size.ws_col])
}

/// The same, only of its output.
pub(crate) fn output_size() -> Option<[u16; 2]> {
    termios::tcgetwinsize(stdout()).ok().map(|size| [size.ws_row, size.ws_col])
}

/// Gives the terminal of a container or an exec (`object` is its path) the size of this one, now
/// and after each change. The first time is for daemons that ignore `ConsoleSize`, and for changes
/// since that was read.
pub(crate) async fn follow_size(client: Client, object: String) {
    let Ok(mut changes) = signal(SignalKind::window_change()) else { return };
    loop {
        if let Some(size) = size() {
            // There is nothing to resize before the process runs and after it has ended.
            let mut attempts = 0;
            while resize(&client, &object, size).await.is_err() && attempts < RESIZE_ATTEMPTS {
                attempts += 1;
                sleep(Duration::from_millis(20) * attempts).await;
            }
        }
        if changes.recv().await.is_none() {
            return;
        }
    }
}

/// Makes a program draw its screen again, as after a change of its terminal's size.
pub(crate) async fn redraw(client: &Client, object: &str) {
    if let Some(size) = size() {
        // The caller gives it the right size afterwards. A process that has ended draws nothing.
        let _ = resize(client, object, size.map(|length| length.saturating_add(1))).await;
    }
}

async fn resize(client: &Client, object: &str, [rows, columns]: [u16; 2]) -> CliResult<()> {
    client.post_empty(&format!("{object}/resize?h={rows}&w={columns}")).await.map(|_| ())
}
