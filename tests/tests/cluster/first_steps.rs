//! The manual's first steps, with the output that the page shows. The test has its own cluster.

use anyhow::Context;
use shoal_agent::nearly_full_disk;
use shoal_model::Timestamp;
use shoal_tests::{Cluster, Node, patiently, wait_for};

const PAGE: &str = include_str!("../../../docs/start/quickstart.md");
/// Commands that change nothing. A reader repeats them until the cluster has caught up.
const QUERIES: [&str; 3] = ["curl", "shoal status", "shoal http certificates"];

/// A command of the page.
pub(crate) struct Step {
    pub(crate) node: usize,
    pub(crate) command: String,
    /// Lines of its output, in which `…` stands for any text.
    pub(crate) output: Vec<&'static str>,
}

pub(crate) fn steps(page: &'static str) -> Vec<Step> {
    let blocks = page.split("```").filter_map(|block| block.strip_prefix("console\n"));
    let mut steps = Vec::<Step>::new();
    for line in blocks.flat_map(str::lines) {
        if let Some((number, command)) = line.strip_prefix("node").and_then(|l| l.split_once("# "))
        {
            let node = number.parse::<usize>().unwrap() - 1;
            steps.push(Step { node, command: command.to_owned(), output: Vec::new() });
            continue;
        }
        let step = steps.last_mut().unwrap();
        if step.command.contains("<<END") && !step.command.ends_with("\nEND") {
            step.command.extend(["\n", line]);
        } else {
            step.output.push(line);
        }
    }
    steps
}

/// Runs a command, which must print these lines in their order.
pub(crate) fn run(node: &Node, command: &str, output: &[&str]) -> anyhow::Result<String> {
    let printed = node.shell(&format!("exec 2>&1; {command}"))?.ok()?;
    let mut rest = printed.as_str();
    for part in output.iter().flat_map(|line| line.split('…')) {
        let lack = || format!("`{command}` does not print `{part}`: {printed}");
        rest = rest.split_once(part).with_context(lack)?.1;
    }
    Ok(printed)
}

#[test]
fn the_first_steps_print_what_the_manual_shows() {
    let cluster = Cluster::builder().nodes(3).clients(1).start().unwrap();
    let (mut join, mut printed) = (String::new(), String::new());
    // The check of the packages covers the installation.
    for step in steps(PAGE).iter().filter(|step| !step.command.starts_with("apt ")) {
        // This machine's disk may really be full, and then no cluster on it is healthy.
        let is_full = nearly_full_disk(cluster.directory(), Timestamp::default()).is_some();
        if is_full && step.command == "shoal status" {
            continue;
        }
        let node = cluster.node(step.node);
        let command = if step.command.starts_with("shoal join") { &join } else { &step.command };
        let command = command.replace("curl ", "curl --silent --noproxy '*' --max-time 10 ");
        let attempt = || run(node, &command, &step.output);
        let is_query = QUERIES.iter().any(|query| command.starts_with(query));
        printed =
            if is_query { wait_for(&command, patiently(), attempt) } else { attempt() }.unwrap();
        if let Some(line) = printed.lines().find(|line| line.ends_with("# as a manager")) {
            line.clone_into(&mut join);
        }
    }
    assert_eq!(printed, "hello", "the page ends with a request by HTTPS");
}
