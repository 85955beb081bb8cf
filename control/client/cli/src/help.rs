//! What the help has beyond the definitions of the commands: groups, examples and finding codes.

mod examples;
pub mod findings;
mod groups;

pub use examples::{OWN_COMMANDS, OwnCommand};
pub use groups::{GROUPS, Group};

use clap::Command;

/// Columns. Longer lines are hard to read, even if the terminal is wider.
const MAX_WIDTH: usize = 120;

/// Groups the program's commands in its help, and adds examples to Shoal's own commands.
pub fn with_help(program: Command) -> Command {
    let groups: String = GROUPS.iter().map(|group| render(group, &program)).collect();
    let heading = *program.get_styles().get_header();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}\
         {heading}Global Options:{heading:#}\n{{options}}\n\n\
         Run 'shoal COMMAND --help' for more information on a command."
    );
    program
        .help_template(template)
        .max_term_width(MAX_WIDTH)
        .mut_subcommands(|command| with_examples(command, "shoal"))
}

/// The examples of a command such as `shoal backup run`, including its subcommands' examples.
/// Docker's commands have none.
pub fn examples_of(command: &str) -> Vec<&'static str> {
    let name = command.strip_prefix("shoal ").unwrap_or_default();
    let own = OWN_COMMANDS.iter().filter(|own| starts_with_words(name, own.name));
    let examples = own.flat_map(|own| own.examples.iter().copied());
    examples.filter(|example| starts_with_words(example, command)).collect()
}

/// clap has one heading for all subcommands, so each group is rendered as a separate program.
fn render(group: &Group, program: &Command) -> String {
    // The client-only binary lacks some commands, such as `daemon`.
    let rows = group.commands.iter().filter_map(|&name| {
        let about = program.find_subcommand(name)?.get_about()?;
        Some(Command::new(name).about(about.clone()))
    });
    let help = Command::new("shoal")
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .subcommand_help_heading(group.heading)
        .help_template("{all-args}")
        .max_term_width(MAX_WIDTH)
        .subcommands(rows)
        .render_help();
    format!("{}\n", help.ansi())
}

fn with_examples(mut command: Command, parent: &str) -> Command {
    let name = format!("{parent} {}", command.get_name());
    let examples = examples_of(&name).join("\n  ");
    if !examples.is_empty() {
        let heading = *command.get_styles().get_header();
        command = command.after_help(format!("{heading}Examples:{heading:#}\n  {examples}"));
    }
    command.mut_subcommands(|command| with_examples(command, &name))
}

fn starts_with_words(text: &str, words: &str) -> bool {
    text.strip_prefix(words).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}
