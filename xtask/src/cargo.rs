//! Calls of cargo that share one build of the dependencies.

use crate::{process, workspace};
use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    process::Command,
};

/// The package that gives a build of some packages the features of the whole workspace.
const FEATURES: &str = "shoal-features";

/// Returns a cargo command in the root of the clone.
pub(crate) fn command(args: &[&str]) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(workspace::root()).args(args);
    // `cargo run` has described xtask in these variables. ring's build script watches them, so ring
    // and all that uses it would be built again whenever cargo is called in turn by hand and by xtask.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_")
            || text.starts_with("CARGO_MANIFEST_")
            || text == "OUT_DIR"
        {
            cargo.env_remove(&name);
        }
    }
    cargo
}

/// Whether a build keeps what makes the next one quick. That costs two fifths more the first time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Incremental {
    Always,
    /// Only for crates that already have such state.
    IfBegun,
}

/// Returns a cargo command for the one build that the demo and all tests share. `xtask/rustc` adds the
/// lints. Cargo keeps the output of different wrappers apart, so a command without it compiles the
/// workspace's crates again.
pub(crate) fn shared(args: &[&str], incremental: Incremental) -> Command {
    let mut cargo = command(args);
    cargo.env("RUSTC_WORKSPACE_WRAPPER", workspace::root().join("xtask/rustc"));
    if !args.contains(&"--workspace") {
        cargo.args(["--package", FEATURES]);
    }
    if incremental == Incremental::IfBegun {
        cargo.env("SHOAL_BEGIN_INCREMENTAL", "no");
    }
    cargo
}

/// Returns a line for each dependency that has more features in the whole workspace than with
/// [`FEATURES`].
pub(crate) fn missing_features() -> anyhow::Result<Vec<String>> {
    let tree = |selection: &str| {
        process::output(&mut command(&["tree", selection, "--prefix=none", "--format={p}|{f}|"]))
    };
    Ok(missing(&tree("--workspace")?, &tree(&format!("--package={FEATURES}"))?))
}

fn missing(whole: &str, part: &str) -> Vec<String> {
    let whole = features(whole);
    let line = |(package, present): (&str, BTreeSet<&str>)| {
        let missing = Vec::from_iter(whole.get(package)?.difference(&present).copied()).join(", ");
        let remedy = "add what asks for them to xtask/features";
        (!missing.is_empty()).then(|| format!("{FEATURES} lacks {missing} of {package}: {remedy}"))
    };
    features(part).into_iter().filter_map(line).collect()
}

/// Reads the features of each package from the lines of `cargo tree`.
fn features(tree: &str) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut packages: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for line in tree.lines() {
        if let [package, features, _] = line.split('|').collect::<Vec<_>>()[..] {
            packages.entry(package).or_default().extend(features.split_terminator(','));
        }
    }
    packages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_features_of_packages_that_both_builds_have_are_missed() {
        let whole = "tokio v1|rt,test-util|\nlibc v0.2|std|\n\nlibc v0.2|| (*)\nclap v4|env|\n";
        let part = "tokio v1|rt|\nlibc v0.2||\nlibc v0.2|std| (*)\n";
        let missing = missing(whole, part);
        assert_eq!(missing.len(), 1, "{missing:?}");
        assert!(missing[0].contains("lacks test-util of tokio v1"), "{missing:?}");
    }
}
