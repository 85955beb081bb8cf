//! Finds claims about real time in the sources of tests. A claim that uses the `timing` module of
//! `tests/support` is checked by `--timing`. Any other upper limit on a measured time is a fault,
//! because it fails on a busy machine.

mod source;

use crate::{test_programs::TestProgram, workspace};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// The directories with tests that run on the real clock.
const SCANNED: [&str; 8] = [
    "control",
    "dataplane",
    "runtime",
    "ebpf/packet-tests",
    "tests/fuzz/src",
    "tests/tests/cluster",
    "tests/tests/fault_matrix",
    "tests/tests/projects",
];

/// The test code of one file. Lines of product code are empty.
struct TestSource {
    path: PathBuf,
    text: String,
}

fn test_sources() -> anyhow::Result<Vec<TestSource>> {
    let mut files = Vec::new();
    for directory in SCANNED {
        workspace::collect(&workspace::root().join(directory), &mut files)?;
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "rs"));
    let mut sources = Vec::new();
    for path in files {
        let mut text = fs::read_to_string(&path)?;
        if !path.strip_prefix(workspace::root())?.to_string_lossy().contains("tests") {
            let Some(start) = text.find("#[cfg(test)]\nmod tests {") else { continue };
            text = "\n".repeat(text[..start].lines().count()) + &text[start..];
        }
        sources.push(TestSource { path, text });
    }
    Ok(sources)
}

/// Returns a fault for each assertion that limits a measured time in every run.
pub(crate) fn unmarked_limits() -> anyhow::Result<Vec<String>> {
    const REMEDY: &str = "assert an order or a count, pause the clock, or use `timing::at_most`";
    let mut faults = Vec::new();
    for TestSource { path, text } in test_sources()? {
        for line in source::upper_limits(&text) {
            faults.push(format!("{}:{line} limits real time: {REMEDY}", path.display()));
        }
    }
    Ok(faults)
}

/// The tests that make claims about real time.
#[derive(Default)]
pub(crate) struct Claims {
    tests: BTreeSet<String>,
    /// A fault for each file whose claims `--timing` would never check.
    pub(crate) without_test: Vec<String>,
}

impl Claims {
    /// `programs` are all test programs of the workspace.
    pub(crate) fn find(programs: &[TestProgram]) -> anyhow::Result<Self> {
        let mut claims = Self::default();
        for TestSource { path, text } in test_sources()? {
            let functions = source::timed_functions(&text);
            if !functions.is_empty() && !claims.add(&path, &functions, programs) {
                let fault = format!("{} uses `timing`, but none of its tests does", path.display());
                claims.without_test.push(fault);
            }
        }
        Ok(claims)
    }

    /// Adds those functions of a file that are tests. Returns whether there is one.
    fn add(&mut self, file: &Path, functions: &BTreeSet<&str>, programs: &[TestProgram]) -> bool {
        let mut has_test = false;
        for program in programs.iter().filter(|program| file.starts_with(&program.directory)) {
            for test in &program.tests {
                if test.rsplit("::").next().is_some_and(|name| functions.contains(name)) {
                    self.tests.insert(format!("{} {test}", program.name));
                    has_test = true;
                }
            }
        }
        has_test
    }

    pub(crate) fn has(&self, program: &TestProgram, test: &str) -> bool {
        self.tests.contains(&format!("{} {test}", program.name))
    }
}
