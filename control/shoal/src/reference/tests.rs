//! Rules for the help. They are checked here because only this crate has all commands.
use crate::Cli;
use clap::{Command, CommandFactory, Parser};
use shoal_cli::help::{GROUPS, OWN_COMMANDS, examples_of, with_help};

/// Docker's top-level commands.
const DOCKER_COMMANDS: &str = "attach build commit completion config container context cp create \
    diff events exec export history image images import info inspect kill load login logout logs \
    network node pause port ps pull push rename restart rm rmi run save search secret service \
    stack start stats stop swarm system tag unpause update version volume wait";

/// The subcommands of Docker's commands, apart from names in `DOCKER_COMMANDS`.
const DOCKER_SUBCOMMANDS: &str = "ca connect demote deploy df disconnect init join join-token \
    leave ls promote prune rollback scale services show top unlock unlock-key use";

fn visible(parent: &Command) -> impl Iterator<Item = &Command> {
    parent.get_subcommands().filter(|command| !command.is_hide_set())
}

/// Calls `check` for a command and all visible commands below it, with their full names.
fn walk(name: &str, command: &Command, check: &dyn Fn(&str, &Command)) {
    check(name, command);
    for child in visible(command) {
        walk(&format!("{name} {}", child.get_name()), child, check);
    }
}

fn is_in_docker(name: &str) -> bool {
    let has = |list: &str, word: &str| list.split(' ').any(|known| known == word);
    let mut words = name.split(' ').skip(1);
    words.next().is_none_or(|word| has(DOCKER_COMMANDS, word))
        && words.all(|word| has(DOCKER_COMMANDS, word) || has(DOCKER_SUBCOMMANDS, word))
}

#[test]
fn each_visible_command_is_in_exactly_one_group() {
    let program = Cli::command();
    let mut commands: Vec<_> = visible(&program).map(Command::get_name).collect();
    let mut grouped: Vec<_> = GROUPS.iter().flat_map(|group| group.commands).copied().collect();
    commands.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, commands);
}

#[test]
fn the_help_lists_all_commands_and_the_common_ones_first() {
    let help = with_help(Cli::command()).render_help().to_string();
    let first_heading = help.lines().find(|line| line.ends_with("Commands:"));
    assert_eq!(first_heading, Some("Common Commands:"), "{help}");
    let mut first_words = help.lines().filter_map(|line| line.split_whitespace().next());
    for name in GROUPS.iter().flat_map(|group| group.commands) {
        assert!(first_words.any(|word| word == *name), "{name} is missing in\n{help}");
    }
}

#[test]
fn a_commands_help_is_wrapped_and_ends_with_its_examples() {
    let program = with_help(Cli::command()).term_width(80);
    let help = program.try_get_matches_from(["shoal", "overlay", "check", "--help"]);
    let help = help.unwrap_err().to_string();
    assert!(help.lines().all(|line| line.trim_end().len() <= 80), "{help}");
    assert!(help.trim_end().ends_with("Examples:\n  shoal overlay check --all"), "{help}");
}

#[test]
fn each_command_and_argument_is_described() {
    walk("shoal", &Cli::command(), &|name, command| {
        assert!(command.get_about().is_some(), "{name}");
        for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
            let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
            // A placeholder such as STACK is not a description.
            let has_words = help.contains(' ') && help.contains(char::is_lowercase);
            assert!(has_words, "{name}: {}: {help:?}", argument.get_id());
        }
    });
}

#[test]
fn each_command_that_docker_lacks_has_an_example() {
    walk("shoal", &Cli::command(), &|name, _| {
        assert!(is_in_docker(name) || !examples_of(name).is_empty(), "{name} has no example");
    });
}

#[test]
fn each_example_is_shown_and_parses() {
    for own in OWN_COMMANDS {
        assert_eq!(examples_of(&format!("shoal {}", own.name)), own.examples);
        for example in own.examples {
            let words = example.split(' ').take_while(|word| *word != ">");
            let error = Cli::try_parse_from(words).err().map(|error| error.to_string());
            assert_eq!(error, None, "{example}");
        }
    }
}
