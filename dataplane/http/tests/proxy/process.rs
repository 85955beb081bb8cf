//! The process that the tests start: `shoal-http-under-test ADDRESS --config TEXT`.
use shoal_http::{Tuning, serve_with};
use std::{process::ExitCode, time::Duration};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, address, _, config] = &arguments[..] else { return ExitCode::FAILURE };
    let Ok(address) = address.parse() else { return ExitCode::FAILURE };
    let short = Duration::from_secs(2);
    let tuning = Tuning {
        workers: 2,
        address,
        connections: 400,
        connections_of_caller: 128,
        head: short,
        stall: short,
        hold: short,
        succession: short * 3,
        give_way: short / 4,
        farewell: short,
        ..Tuning::default()
    };
    serve_with(config, tuning)
}
