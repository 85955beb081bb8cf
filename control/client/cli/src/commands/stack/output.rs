//! What a deployment prints: steps as they happen, progress, and at the end warnings and a summary.
//!
//! A terminal gets one updating line for each service. A pipe gets the lines that Docker's client
//! prints, and a line of progress every few seconds.

mod board;
mod data;
mod notes;
mod progress_log;
mod summary;
mod warnings;

pub(crate) use data::DataRow;
pub(crate) use notes::merged;

use crate::{client::Client, output::footer, terminal};
use board::{Board, Window};
use parking_lot::Mutex;
use progress_log::ProgressLog;
use std::{env, fmt::Display, mem::take, sync::Arc, time::Instant};
use warnings::Warnings;

/// The output of one command. Clones share it, and dropping the last one [finishes](Self::finish) it.
#[derive(Clone)]
pub(crate) struct Output(Arc<Mutex<State>>);

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Terminal,
    Log,
    Quiet,
}

struct State {
    mode: Mode,
    board: Board,
    warnings: Warnings,
    /// Those that are not printed yet.
    explanations: Vec<String>,
    log: ProgressLog,
}

impl Output {
    /// `quiet` suppresses only the progress.
    pub(crate) fn new(quiet: bool) -> Output {
        let mode = if quiet {
            Mode::Quiet
        } else if window().is_some() && !env::var("TERM").is_ok_and(|name| name == "dumb") {
            Mode::Terminal
        } else {
            Mode::Log
        };
        Output(Arc::new(Mutex::new(State {
            mode,
            board: Board::default(),
            warnings: Warnings::default(),
            explanations: Vec::new(),
            log: ProgressLog::default(),
        })))
    }

    /// Prints lines as for a pipe, even to a terminal.
    pub(crate) fn plain() -> Output {
        let output = Output::new(false);
        output.0.lock().mode = Mode::Log;
        output
    }

    /// Prints a change, or a line of a dry run, to standard output.
    pub(crate) fn step(&self, text: impl Display) {
        println!("{text}");
    }

    /// A step that creates or updates a service. A terminal shows it in the service's line.
    pub(crate) fn service_step(&self, service: &str, text: impl Display) {
        if self.0.lock().mode == Mode::Terminal {
            self.progress(
                service,
                text.to_string().replacen(&format!(" service {service}"), "", 1),
            );
        } else {
            self.step(text);
        }
    }

    /// Prints an explanation to standard error at once.
    pub(crate) fn note(&self, text: impl Display) {
        eprintln!("{text}");
    }

    /// Keeps a note on how the files are read. A deployment that changes nothing does not repeat it.
    pub(crate) fn explain(&self, text: impl Display) {
        self.0.lock().explanations.push(text.to_string());
    }

    /// Prints the notes of [`Output::explain`], which otherwise come before the warnings.
    pub(crate) fn print_explanations(&self) {
        self.0.lock().print_explanations();
    }

    /// Drops them.
    pub(crate) fn forget_explanations(&self) {
        self.0.lock().explanations.clear();
    }

    /// Reports the state of a service that is not ready. Call it at every poll.
    pub(crate) fn progress(&self, service: &str, text: impl Display) {
        self.0.lock().update(service, &text.to_string(), false);
    }

    /// Reports that a service has converged or completed.
    pub(crate) fn ready(&self, service: &str, text: impl Display) {
        self.0.lock().update(service, &text.to_string(), true);
    }

    /// Gives a pipe its line of progress, if one is due. Call it when every service has been reported.
    pub(crate) fn end_poll(&self) {
        let mut state = self.0.lock();
        let State { mode: Mode::Log, board, log, .. } = &mut *state else { return };
        if let Some(line) = log.poll_line(board, Instant::now()) {
            println!("{line}");
        }
    }

    /// Keeps a warning for the end. Warnings that differ only in a leading name share a line.
    pub(crate) fn warn(&self, text: impl Display) {
        self.0.lock().warnings.add(&text.to_string());
    }

    /// Keeps the warning `SUBJECT: TEXT` for the end. Warnings with the same text share a line.
    pub(crate) fn warn_about(&self, subject: impl Display, text: impl Display) {
        self.0.lock().warnings.add_about(&subject.to_string(), &text.to_string());
    }

    /// Keeps the daemon's warning about a service for the end.
    pub(crate) fn warn_of_service(&self, service: &str, text: &str) {
        self.0.lock().warnings.add_of_service(service, text);
    }

    /// Drops the warnings so far.
    pub(crate) fn forget_warnings(&self) {
        self.0.lock().warnings = Warnings::default();
    }

    /// Prints the warnings, each service's nodes and addresses, and the data.
    pub(crate) async fn summary(&self, client: &Client, stack: &str, data: &[DataRow]) {
        let deployed = summary::Deployed::fetch(client, stack).await;
        let mut state = self.0.lock();
        let mut users = Vec::new();
        let services = match deployed {
            Ok(deployed) => {
                deployed.warnings().for_each(|warning| state.warnings.add(warning));
                users = deployed.data_users();
                deployed.table(&state.board)
            }
            // The deployment itself has succeeded.
            Err(error) => {
                state.warnings.add(&format!("cannot list the services of {stack}: {error}"));
                String::new()
            }
        };
        state.finish();
        for table in [services, data::table(data, &users)] {
            if !table.is_empty() {
                print!("\n{table}");
            }
        }
    }

    /// The end of a dry run: the warnings and the data.
    pub(crate) fn data_summary(&self, data: &[DataRow]) {
        self.finish();
        if !data.is_empty() {
            print!("\n{}", data::table(data, &[]));
        }
    }

    /// Removes the progress, and prints the warnings that have not been printed.
    pub(crate) fn finish(&self) {
        self.0.lock().finish();
    }
}

impl State {
    fn update(&mut self, service: &str, text: &str, is_ready: bool) {
        let has_changed = self.board.set(service, text, is_ready);
        if has_changed
            && self.mode == Mode::Terminal
            && let Some(window) = window()
        {
            footer::show(self.board.lines(window));
        }
    }

    fn print_explanations(&mut self) {
        take(&mut self.explanations).iter().for_each(|line| eprintln!("{line}"));
    }

    fn finish(&mut self) {
        footer::show(Vec::new());
        self.print_explanations();
        for line in take(&mut self.warnings).lines() {
            eprintln!("Warning: {line}");
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.finish();
    }
}

/// The terminals that CI systems allocate often have no size.
fn window() -> Option<Window> {
    let [rows, columns] = terminal::output_size()?.map(usize::from);
    (rows > 1 && columns > 1).then_some(Window { rows, columns })
}
