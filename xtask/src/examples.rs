//! Finds out whether documentation has examples. To look for them itself, cargo reads each crate
//! once more, one after the other.

use crate::{test_programs::TestProgram, workspace};
use std::{collections::BTreeSet, fs};

/// Whether a crate of these programs has an example in its documentation.
pub(crate) fn are_in(programs: &[TestProgram]) -> anyhow::Result<bool> {
    let sources: BTreeSet<_> = programs.iter().map(|p| p.directory.join("src")).collect();
    let mut files = Vec::new();
    for directory in &sources {
        workspace::collect(directory, &mut files)?;
    }
    for file in files.iter().filter(|file| file.extension().is_some_and(|e| e == "rs")) {
        if has_example(&fs::read_to_string(file)?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a source file's documentation has a block of code that may be Rust.
fn has_example(source: &str) -> bool {
    let fences = source.lines().filter_map(|line| {
        let line = line.trim_start();
        let text = line.strip_prefix("///").or_else(|| line.strip_prefix("//!"))?;
        text.trim_start().strip_prefix("```")
    });
    // Every second fence ends a block.
    fences.step_by(2).any(|language| language != "text")
}

#[cfg(test)]
mod tests;
