//! Output of the demo: steps, commands as a user would type them, check marks and times.

use shoal_tests::Node;
use std::time::{Duration, Instant};

/// A step.
pub(crate) struct Stage {
    started: Instant,
    checked: Instant,
}

impl Stage {
    /// Prints the step's title and starts its timer.
    pub(crate) fn start(number: u32, title: &str) -> Self {
        println!("\n{number}. {title}");
        Self { started: Instant::now(), checked: Instant::now() }
    }

    /// Runs the docker client, after printing its command line.
    pub(crate) fn docker(&self, node: &Node, args: &[&str]) -> anyhow::Result<String> {
        self.command(node.name(), &format!("docker {}", args.join(" ")));
        node.docker(args)?.ok()
    }

    /// Prints a command that a user would type.
    pub(crate) fn command(&self, host: &str, command: &str) {
        println!("   {host}$ {command}");
    }

    /// Prints the indented output of a command.
    pub(crate) fn show(&self, output: &str) {
        output.lines().for_each(|line| println!("   │ {line}"));
    }

    /// Prints a successful check, with the time since the last one.
    pub(crate) fn tick(&mut self, what: &str) {
        let now = Instant::now();
        println!("   ✓ {what}  ({})", seconds(now - self.checked));
        self.checked = now;
    }

    /// Ends the step.
    pub(crate) fn done(self) {
        println!("   step took {}", seconds(self.started.elapsed()));
    }
}

/// Duration of the whole demo.
pub(crate) struct Total(Instant);

impl Total {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn print(&self) {
        println!("\n✓ all ten steps, {}", seconds(self.0.elapsed()));
    }
}

pub(crate) fn seconds(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}
