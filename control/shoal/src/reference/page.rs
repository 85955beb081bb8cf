//! `docs/reference/cli.md`: every command and flag that the help lists.
use crate::{
    Cli, configuration,
    manual::{cell, check, code},
};
use clap::{Arg, ArgAction, Command, CommandFactory};
use shoal_cli::help::{OWN_COMMANDS, examples_of};
use std::{collections::BTreeMap, fmt::Write as _};

const BEGINNING: &str = "\
# Command line

This page is generated from the same definitions as `shoal COMMAND --help`. Commands that Docker also has work as they
do in Docker. Global options are listed under [shoal](#shoal). The daemon's options are listed under
[shoal daemon](#shoal-daemon), with their keys in `/etc/shoal/daemon.json`.

Shoal's own commands:
";

/// Shorter tables are repeated for each command that has them.
const MIN_SHARED_ROWS: usize = 3;

#[test]
fn docs_reference_has_every_command_and_flag() {
    let mut program = Cli::command();
    program.build();
    let link = |name: &str| format!("[{name}](#shoal-{})", name.replace(' ', "-"));
    let links: Vec<_> = OWN_COMMANDS.iter().map(|own| link(own.name)).collect();
    let mut page = format!("{BEGINNING}{}.\n", links.join(",\n"));
    describe(&mut page, &mut program, "", &mut BTreeMap::new());
    check("reference/cli.md", &page);
}

/// Adds a command with all commands below it. `known` has the tables so far, with the names of
/// their commands: Docker has many commands twice, such as `ps` and `container ls`.
fn describe(
    page: &mut String,
    command: &mut Command,
    parent: &str,
    known: &mut BTreeMap<String, String>,
) {
    let name = format!("{parent}{}", command.get_name());
    let usage = command.render_usage().to_string();
    let usage = usage.trim_start_matches("Usage:").lines().map(str::trim);
    let usage = usage.collect::<Vec<_>>().join("\n");
    let about = command.get_about().map(|about| cell(&about.to_string())).unwrap_or_default();
    // Writing to a String cannot fail.
    let _ = write!(page, "\n## {name}\n\n{about}");
    let aliases: Vec<_> = command.get_visible_aliases().map(code).collect();
    if !aliases.is_empty() {
        let _ = write!(page, " (also {})", aliases.join(", "));
    }
    let _ = write!(page, "\n\n```text\n{usage}\n```\n");
    let rows: Vec<_> = arguments(command).into_iter().map(row).collect();
    let table = match name.as_str() {
        "shoal daemon" => daemon_table(command),
        _ => format!("| argument | meaning |\n|---|---|\n{}", rows.concat()),
    };
    let earlier = known.get(&table).filter(|_| rows.len() >= MIN_SHARED_ROWS);
    if let Some(earlier) = earlier {
        let link = earlier.replace(' ', "-");
        let _ = write!(page, "\nTakes the same arguments as [{earlier}](#{link}).\n");
    } else if !rows.is_empty() {
        let _ = write!(page, "\n{table}");
        known.insert(table, name.clone());
    }
    let examples = examples_of(&name).join("\n");
    if !examples.is_empty() {
        let _ = write!(page, "\nExamples:\n\n```text\n{examples}\n```\n");
    }
    let parent = format!("{name} ");
    for command in command.get_subcommands_mut() {
        if !command.is_hide_set() && command.get_name() != "help" {
            describe(page, command, &parent, known);
        }
    }
}

/// The arguments that are worth a line, in the order of the help: first those without a flag. Each
/// command has `--help` and `--version`.
fn arguments(command: &Command) -> Vec<&Arg> {
    use ArgAction::{Help, HelpLong, HelpShort, Version};
    let usual =
        |argument: &Arg| matches!(argument.get_action(), Help | HelpLong | HelpShort | Version);
    let shown = command.get_arguments().filter(|a| !a.is_hide_set() && !usual(a));
    let mut arguments: Vec<_> = shown.collect();
    arguments.sort_by_key(|argument| !argument.is_positional());
    arguments
}

fn row(argument: &Arg) -> String {
    format!("| {} | {} |\n", flag(argument), meaning(argument))
}

/// All flags of the daemon with their keys in its configuration file.
fn daemon_table(daemon: &Command) -> String {
    let mut table = "| flag | daemon.json | meaning |\n|---|---|---|\n".to_owned();
    for argument in arguments(daemon) {
        let key = argument.get_long().and_then(configuration::key_of).map(code);
        let (flag, key, meaning) = (flag(argument), key.unwrap_or_default(), meaning(argument));
        let _ = writeln!(table, "| {flag} | {key} | {meaning} |");
    }
    table
}

/// `-n, --name <NAME>`, or the name of a positional argument.
fn flag(argument: &Arg) -> String {
    let short = argument.get_short().filter(|_| argument.get_long().is_some());
    let short = short.map(|short| format!("-{short}, ")).unwrap_or_default();
    code(&format!("{short}{argument}"))
}

/// The help, with what else the program prints there.
fn meaning(argument: &Arg) -> String {
    let help = argument.get_help().map(|help| cell(&help.to_string())).unwrap_or_default();
    let mut notes = Vec::new();
    let takes_values = argument.get_action().takes_values();
    if let Some(variable) = argument.get_env() {
        notes.push(format!("variable {}", code(&variable.to_string_lossy())));
    }
    let defaults = argument.get_default_values().iter().map(|value| value.to_string_lossy());
    let defaults = defaults.collect::<Vec<_>>().join(" ");
    if takes_values && !defaults.is_empty() && !argument.is_hide_default_value_set() {
        notes.push(format!("default {}", code(&defaults)));
    }
    let aliases = argument.get_visible_aliases().unwrap_or_default();
    if !aliases.is_empty() {
        let aliases: Vec<_> = aliases.iter().map(|alias| code(&format!("--{alias}"))).collect();
        notes.push(format!("also {}", aliases.join(", ")));
    }
    if takes_values && !argument.is_hide_possible_values_set() {
        let values = argument.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set());
        let values: Vec<_> = values.map(|value| code(value.get_name())).collect();
        if !values.is_empty() {
            notes.push(format!("one of {}", values.join(", ")));
        }
    }
    match notes.is_empty() {
        true => help,
        false => format!("{help} ({})", notes.join("; ")),
    }
}
