//! `docs/reference/findings.md`: every finding code with its meaning and its fix.
use crate::{Cli, manual::check};
use clap::CommandFactory;
use shoal_cli::help::findings::{Entry, TOPICS, code, entry};

const BEGINNING: &str = "\
# Findings

A finding is a problem that `shoal status`, `shoal doctor`, the web UI or an [alert](../operate/monitoring.md#alerts)
reports. Its code is the `Fault` in `shoal status --json` and the `alertname` of an alert, and `shoal alert mute`
accepts it. Follow the finding's own advice first, because it fits the exact cause.

This page is generated from the same definitions as `shoal status --explain CODE`.
";

fn page() -> String {
    let mut page = BEGINNING.to_owned();
    for topic in TOPICS {
        page += &format!("\n## {}\n", topic.title);
        for &fault in topic.faults {
            let Entry { meaning, fix, guide } = entry(fault);
            page += &format!("\n### {}\n\n{meaning}\n", code(fault));
            page += &format!("\n**Fix:** {fix} See [the guide](../{guide}).\n");
        }
    }
    page
}

#[test]
fn docs_reference_has_every_finding() {
    check("reference/findings.md", &page());
}

#[test]
fn every_command_in_an_entry_is_valid() {
    let entries = page()
        .replace(BEGINNING, "")
        .replace("ADDRESS", "192.0.2.1")
        .replace("PREFIX", "192.0.2.0/24");
    let quoted = entries.split('`').skip(1).step_by(2);
    let commands = Vec::from_iter(quoted.filter(|text| text.starts_with("shoal ")));
    assert!(!commands.is_empty());
    let mut program = Cli::command();
    for command in commands {
        if let Err(error) = program.try_get_matches_from_mut(command.split(' ')) {
            panic!("{command}: {error}");
        }
    }
}
