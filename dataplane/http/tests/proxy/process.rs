//! The process that the tests start: `shoal-http-under-test ADDRESS [--impatient] --config TEXT`.
use shoal_http::{Tuning, serve_with};
use shoal_processes::log;
use std::{process::ExitCode, time::Duration};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, address, .., config] = &arguments[..] else { return ExitCode::FAILURE };
    let Ok(address) = address.parse() else { return ExitCode::FAILURE };
    let short = Duration::from_secs(2);
    let mut tuning = Tuning {
        workers: 2,
        address,
        connections: 400,
        connections_of_caller: 128,
        hold: short,
        succession: short * 3,
        give_way: short / 4,
        farewell: short,
        ..Tuning::default()
    };
    if arguments.iter().any(|argument| argument == "--impatient") {
        tuning.head = short;
        tuning.stall = short;
    }
    log::init("warn".to_owned(), log::Output::OwnFile);
    serve_with(config, tuning)
}
