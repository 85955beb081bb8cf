//! On a system without apt, xtask installs nothing. It looks for the programs and libraries of each
//! package, and prints the command that installs the missing ones.

use super::{Package, distribution};
use crate::{process, workspace};
use anyhow::{Context as _, ensure};
use std::{collections::BTreeSet, process::Command};

const TABLE: &str = include_str!("../../packages.txt");

/// A package manager.
struct Manager {
    program: &'static str,
    install: &'static str,
    /// The column of [`TABLE`] with its package names.
    column: usize,
    note: Option<&'static str>,
}

const RHEL_NOTE: &str = "On RHEL, Rocky and Alma, enable the CRB and EPEL repositories first. The \
                         docker client is docker-ce-cli there, from Docker's repository.";

static MANAGERS: [Manager; 4] = [
    Manager { program: "dnf", install: "install", column: 1, note: Some(RHEL_NOTE) },
    Manager { program: "apk", install: "add", column: 2, note: None },
    Manager { program: "pacman", install: "-S --needed", column: 3, note: None },
    Manager { program: "zypper", install: "install", column: 4, note: None },
];

impl Manager {
    /// Returns its names for a Debian package, separated by commas.
    fn names(&self, debian: &str) -> Option<&'static str> {
        let row = rows().find(|row| row[0] == debian)?;
        match row[self.column] {
            "-" => None,
            "=" => Some(row[0]),
            names => Some(names),
        }
    }
}

fn rows() -> impl Iterator<Item = Vec<&'static str>> {
    let lines = TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_whitespace().collect())
}

/// Fails with installation instructions if any of the packages is missing.
pub(super) fn require(wanted: &[Package]) -> anyhow::Result<()> {
    let mut missing = Vec::new();
    for package in wanted {
        let mut script = Command::new(workspace::root().join("xtask/has-package"));
        if !script.arg(&package.name).status().context("cannot run xtask/has-package")?.success() {
            missing.push(package);
        }
    }
    let manager = MANAGERS.iter().find(|manager| process::find(manager.program).is_some());
    ensure!(
        missing.is_empty(),
        "these packages are missing on {}:\n{}",
        distribution(),
        instructions(&missing, manager)
    );
    Ok(())
}

fn instructions(missing: &[&Package], manager: Option<&Manager>) -> String {
    let mut lines = Vec::new();
    let mut packaged = BTreeSet::new();
    let mut others = Vec::new();
    for Package { name, why } in missing {
        lines.push(format!("  {name:<20} {why}"));
        match manager.and_then(|manager| manager.names(name)) {
            Some(names) => packaged.extend(names.split(',')),
            None => others.push(name.as_str()),
        }
    }
    if let Some(Manager { program, install, note, .. }) = manager
        && !packaged.is_empty()
    {
        let names = Vec::from_iter(packaged).join(" ");
        lines.push(format!("As root, run: {program} {install} {names}"));
        lines.extend(note.map(str::to_owned));
    }
    if !others.is_empty() {
        lines.push(format!("Install the equivalent of Debian's {} manually.", others.join(", ")));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_package_manager_gets_a_command_with_its_own_names() {
        let missing = ["iproute2", "xz-utils", "pebble"].map(|name| Package::new(name, "a reason"));
        let commands = [
            "dnf install iproute iproute-tc xz\n",
            "apk add iproute2 xz\n",
            "pacman -S --needed iproute2 xz\n",
            "zypper install iproute2 xz\n",
        ];
        for (manager, command) in MANAGERS.iter().zip(commands) {
            let text = instructions(&missing.each_ref(), Some(manager));
            assert!(text.contains(command), "{text}");
            assert!(text.ends_with("Debian's pebble manually."), "{text}");
        }
        let text = instructions(&missing.each_ref(), None);
        assert!(text.ends_with("Debian's iproute2, xz-utils, pebble manually."), "{text}");
    }

    #[test]
    fn only_missing_packages_are_reported() {
        let wanted = ["coreutils", "sh", "no-such-tool"].map(|name| Package::new(name, "a reason"));
        require(&wanted[..2]).unwrap();
        let error = require(&wanted).unwrap_err().to_string();
        assert!(error.contains("no-such-tool") && !error.contains("coreutils"), "{error}");
    }

    #[test]
    fn each_row_has_all_names_and_a_check() {
        for row in rows() {
            assert!(row.len() > 1 + MANAGERS.len(), "{row:?}");
        }
    }
}
