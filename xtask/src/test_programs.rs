//! Builds the test programs, and lists their tests.

use crate::{
    cargo::{self, Incremental},
    fault_matrix, process, simulate,
    suites::Item,
    test::heading,
    workspace,
};
use anyhow::{Context as _, ensure};
use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Crate of the multi-node tests, and its directory.
pub(crate) const MULTI_NODE: &str = "shoal-tests";
pub(crate) const MULTI_NODE_DIRECTORY: &str = "tests";
/// The crates that search for faults at random. They take the most CPU time to build and run.
const SEARCHES: [&str; 3] = ["tests/fuzz", "tests/raft", "tests/simulator"];

/// A test program that cargo built.
#[derive(Clone)]
pub(crate) struct TestProgram {
    pub(crate) name: String,
    /// Package directory, relative to the clone.
    pub(crate) package: String,
    /// Name of the executable, without its hash.
    pub(crate) target: String,
    pub(crate) executable: PathBuf,
    /// Package directory. Tests expect it as their working directory.
    pub(crate) directory: PathBuf,
    /// Whether its tests share a cluster.
    pub(crate) multi_node: bool,
    pub(crate) tests: Vec<String>,
}

impl TestProgram {
    pub(crate) fn is_search(&self) -> bool {
        SEARCHES.iter().any(|directory| self.package.starts_with(directory))
    }

    /// Returns what stands for one of its tests in `xtask/suites.txt`.
    pub(crate) fn item(&self, test: &str) -> Item {
        let program = self.target.clone();
        if self.multi_node {
            Item::ClusterTest { program, test: test.to_owned() }
        } else {
            Item::Program { directory: self.package.clone(), program }
        }
    }

    pub(crate) fn items(&self) -> BTreeSet<Item> {
        self.tests_of_suites().map(|test| self.item(test)).collect()
    }

    /// Returns the tests that belong to a suite, which are all but the fault matrix.
    pub(crate) fn tests_of_suites(&self) -> impl Iterator<Item = &String> {
        self.tests.iter().filter(|test| *test != fault_matrix::NAME)
    }

    /// Returns the tests whose names contain `filter`.
    pub(crate) fn matching(&self, filter: Option<&str>) -> impl Iterator<Item = &str> {
        let tests = self.tests.iter().map(String::as_str);
        tests.filter(move |test| filter.is_none_or(|filter| test.contains(filter)))
    }
}

/// Which programs are built.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    /// The multi-node tests, with the programs that they start.
    Clusters,
    /// Everything except the searches and the benchmarks.
    Quick,
    All,
    Crate(&'a str),
    Library(&'a str),
}

impl<'a> Scope<'a> {
    fn arguments(self) -> Vec<&'a str> {
        match self {
            Self::Clusters => {
                vec!["build", "--package", MULTI_NODE, "--package=shoal", "--test=*", "--bin=shoal"]
            }
            Self::Quick => vec![
                "build",
                "--workspace",
                "--tests",
                "--bin=shoal",
                "--exclude=shoal-fuzz",
                "--exclude=shoal-raft-tests",
                "--exclude=shoal-simulator",
                "--exclude=shoal-*-in-simulation",
                "--exclude=shoal-*-with-bugs",
            ],
            Self::All => vec!["build", "--workspace", "--bins", "--tests", "--examples"],
            Self::Crate(name) => vec!["test", "--no-run", "--package", name, "--tests"],
            Self::Library(name) => vec!["test", "--no-run", "--package", name, "--lib"],
        }
    }
}

/// How they are built.
#[derive(Clone, Copy)]
pub(crate) struct Build {
    pub(crate) incremental: Incremental,
    pub(crate) runs_clippy: bool,
    pub(crate) optimises_simulations: bool,
}

/// Result of a build.
pub(crate) struct Built {
    pub(crate) programs: Vec<TestProgram>,
    /// Number of compiler and clippy warnings, which were already printed.
    pub(crate) warnings: u64,
}

impl Build {
    pub(crate) const PLAIN: Self = Self {
        incremental: Incremental::IfBegun,
        runs_clippy: false,
        optimises_simulations: false,
    };

    pub(crate) fn run(self, scope: Scope<'_>) -> anyhow::Result<Built> {
        heading(if self.runs_clippy { "building, with lints" } else { "building" });
        let mut cargo = cargo::shared(&scope.arguments(), self.incremental);
        if self.runs_clippy {
            cargo.env("SHOAL_LINTS", "1");
        }
        if self.optimises_simulations {
            cargo.args(simulate::optimised());
        }
        cargo.args(["--message-format", "json"]).stdout(Stdio::piped());
        let mut child = cargo.spawn().context("cannot start cargo")?;
        let mut built = Built { programs: Vec::new(), warnings: 0 };
        for line in BufReader::new(child.stdout.take().expect("it is piped")).lines() {
            let message: serde_json::Value = serde_json::from_str(&line?)?;
            built.programs.extend(test_program(&message));
            if let Some(diagnostic) = diagnostic(&message) {
                eprint!("{}", diagnostic.rendered);
                built.warnings += u64::from(diagnostic.is_warning);
            }
        }
        let status = child.wait()?;

        ensure!(status.success(), "the tests cannot be built ({status})");
        for program in &mut built.programs {
            program.tests = list(&program.executable)?;
        }
        Ok(built)
    }
}

fn list(executable: &Path) -> anyhow::Result<Vec<String>> {
    let listed = process::output(Command::new(executable).args(["--list", "--format", "terse"]))?;
    Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

/// A compiler message.
struct Diagnostic<'a> {
    rendered: &'a str,
    is_warning: bool,
}

fn diagnostic(message: &serde_json::Value) -> Option<Diagnostic<'_>> {
    let text = |pointer| message.pointer(pointer).and_then(serde_json::Value::as_str);
    if text("/reason")? != "compiler-message" {
        return None;
    }
    let is_warning = text("/message/level")? == "warning";
    Some(Diagnostic { rendered: text("/message/rendered")?, is_warning })
}

/// Returns the test program that a cargo message announces, if any.
fn test_program(message: &serde_json::Value) -> Option<TestProgram> {
    let text = |pointer| message.pointer(pointer).and_then(serde_json::Value::as_str);
    if message.pointer("/profile/test")? != true {
        return None;
    }
    let executable = PathBuf::from(text("/executable")?);
    let directory = Path::new(text("/manifest_path")?).parent()?.to_owned();
    let target = text("/target/name")?;
    let kind = text("/target/kind/0")?;
    let multi_node = kind == "test" && text("/package_id")?.contains(MULTI_NODE);
    let package =
        directory.strip_prefix(workspace::root()).unwrap_or(&directory).display().to_string();
    Some(TestProgram {
        name: format!("{package}: {target} ({kind})"),
        package,
        target: target.replace('-', "_"),
        executable,
        directory,
        multi_node,
        tests: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_compiler_says_is_shown_and_its_warnings_are_counted() {
        let counted = |reason: &str, level: &str| {
            let diagnostic_json = serde_json::json!({"level": level, "rendered": "said\n"});
            let message = serde_json::json!({"reason": reason, "message": diagnostic_json});
            diagnostic(&message).map(|d| (d.rendered.to_owned(), d.is_warning))
        };
        assert_eq!(counted("compiler-message", "warning"), Some(("said\n".to_owned(), true)));
        assert_eq!(counted("compiler-message", "error"), Some(("said\n".to_owned(), false)));
        assert_eq!(counted("compiler-artifact", "warning"), None);
    }

    #[test]
    fn an_ordinary_program_is_not_taken_for_a_test() {
        let message = serde_json::json!({
            "profile": {"test": false}, "executable": "/t/shoal", "manifest_path": "/c/Cargo.toml",
            "target": {"name": "shoal", "kind": ["bin"]}, "package_id": "path+file:///c#shoal"
        });
        assert!(test_program(&message).is_none());
    }
}
