//! Implements the command line: Docker's commands with the same flags and output, and Shoal's own.
//! The `shoal` binary calls it for every client command. It must not depend on the daemon's code,
//! because it also runs on laptops.
//!
//! The client is our own, over hyper, instead of bollard: `inspect` prints the daemon's answer
//! unchanged, and every parameter of the API can be set.
//!
//! Tokio tasks: one for each connection to the daemon, and those that copy a terminal or pass on
//! signals. They end with the command.

#[macro_use]
mod output;

mod args;
mod client;
mod commands;
mod contexts;
mod credentials;
mod demux;
mod endpoint;
mod error;
pub mod help;
mod lines;
mod moment;
mod paths;
mod sequence;
mod session;
mod settings;
mod signals;
mod table;
mod terminal;
mod text;
mod tls;

pub(crate) use shoal_common::durations;

pub use args::{Command, Connection, SupportBundle, SwarmRestore};

use clap::{ArgAction, builder::BoolishValueParser, error::ErrorKind};
use futures_util::future::LocalBoxFuture;
use shoal_stack_plan::reference;
use std::{
    any::TypeId,
    process::{ExitCode, exit},
};

/// Parses the program's arguments. Invalid ones end the program with Docker's exit codes: 125 for
/// flags, 1 for arguments. Help ends it with 0.
pub fn parse<P: clap::Parser>() -> P {
    // Of a repeated flag the last one counts.
    let command = || P::command().args_override_self(true);
    let parsed = parse_with(command()).or_else(|refusal| match refusal.use_stderr() {
        // Only now, since these values would be in each help.
        true => parse_with(with_switch_values(command())).map_err(|_| refusal),
        false => Err(refusal),
    });
    parsed.unwrap_or_else(|refusal| {
        let refusal = with_full_help::<P>(refusal);
        // An error that cannot be printed cannot be reported.
        let _ = refusal.print();
        exit(match refusal.kind() {
            ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => 0,
            ErrorKind::MissingRequiredArgument | ErrorKind::InvalidSubcommand => 1,
            ErrorKind::UnknownArgument if !of_flag(&refusal) => 1,
            _ if is_for_compose(command()) => 1,
            _ => 125,
        })
    })
}

/// Compose has one exit code for all invalid arguments.
fn is_for_compose(command: clap::Command) -> bool {
    let matches = command.ignore_errors(true).try_get_matches();
    matches.is_ok_and(|matches| matches.subcommand_name() == Some("compose"))
}

/// Adds groups and examples if `error` is a help text, so that other runs do not pay for them.
fn with_full_help<P: clap::Parser>(error: clap::Error) -> clap::Error {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let command = help::with_help(P::command().args_override_self(true));
            command.try_get_matches().err().unwrap_or(error)
        }
        _ => error,
    }
}

fn parse_with<P: clap::Parser>(command: clap::Command) -> Result<P, clap::Error> {
    let matches = command.try_get_matches()?;
    P::from_arg_matches(&matches).map_err(|e| e.format(&mut P::command()))
}

/// Lets switches have values, as in `--force=false`, and all values of Docker's.
pub fn with_switch_values(command: clap::Command) -> clap::Command {
    let switch = |arg: clap::Arg| match arg.get_action() {
        ArgAction::SetTrue => arg
            .action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .default_value("false")
            .value_parser(BoolishValueParser::new()),
        _ if arg.get_value_parser().type_id() == TypeId::of::<bool>() => {
            arg.value_parser(BoolishValueParser::new())
        }
        _ => arg,
    };
    command.mut_args(switch).mut_subcommands(with_switch_values)
}

/// Whether the error is about a flag, and not about an excess argument.
fn of_flag(refusal: &clap::Error) -> bool {
    let argument = refusal.get(clap::error::ContextKind::InvalidArg);
    argument.is_some_and(|argument| argument.to_string().starts_with('-'))
}

/// Runs a command against the daemon that `connection` names. Output goes to standard output,
/// errors to standard error in Docker's form; the exit code is Docker's. `version` is that of the
/// program, with its commit after a `+`.
///
/// The future is boxed, or the caller's crate would compile all commands again.
pub fn run(
    connection: Connection,
    command: Command,
    version: &'static str,
) -> LocalBoxFuture<'static, ExitCode> {
    Box::pin(async move {
        match commands::run(connection, command, version).await {
            Ok(code) => ExitCode::from(code),
            Err(e) => {
                if !e.is_silent() {
                    eprintln!("{e}");
                }
                ExitCode::from(e.code())
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{CommandFactory, FromArgMatches, Parser};

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        connection: Connection,
        #[command(subcommand)]
        command: Command,
    }

    #[test]
    fn no_command_has_two_flags_of_one_name() {
        Cli::command().debug_assert();
        with_switch_values(Cli::command()).debug_assert();
    }

    #[test]
    fn a_switch_may_have_a_value() {
        let all = |value: &str| {
            let words = ["shoal", "--tlsverify=0", "ps", value, "-s=true"];
            let matches = with_switch_values(Cli::command()).try_get_matches_from(words).unwrap();
            let cli = Cli::from_arg_matches(&matches).unwrap();
            assert_eq!(cli.connection.tlsverify, Some(false));
            match cli.command {
                Command::Ps(list) => (list.all, list.size),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!([all("--all=false"), all("-a=1")], [(false, true), (true, true)]);
    }
}
