//! Holds the map in `ARCHITECTURE.md` against the workspace.

use serde_json::Value;
use std::{collections::BTreeMap, fs, path::Path, process::Command};

const PAGE: &str = include_str!("../../ARCHITECTURE.md");

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is in the workspace")
}

/// The directories of the map, from its top down.
fn map() -> Vec<&'static str> {
    let rows = PAGE.lines().skip_while(|line| *line != "| directory | content |").skip(2);
    rows.map_while(|row| row.split('`').nth(1)).collect()
}

/// The directory of each crate, with those of the crates that it uses apart from its tests.
fn crates() -> BTreeMap<String, Vec<String>> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(root()).args(["metadata", "--no-deps", "--offline", "--format-version=1"]);
    let output = cargo.output().expect("cargo runs");
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo prints JSON");
    let root = format!("{}/", metadata["workspace_root"].as_str().expect("it has a root"));
    let directory = |path: &Value| {
        Some(path.as_str()?.strip_prefix(&root)?.trim_end_matches("/Cargo.toml").to_owned())
    };
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let all = packages.filter_map(|package| {
        let used = package["dependencies"].as_array()?.iter().filter(|used| used["kind"] != "dev");
        let used = used.filter_map(|used| directory(&used["path"])).collect();
        Some((directory(&package["manifest_path"])?, used))
    });
    all.collect()
}

/// The crates that are built a second time from the source of others have no rows.
fn is_second_build(directory: &str) -> bool {
    directory.starts_with("tests/simulator/") || directory.starts_with("tests/raft/")
}

#[test]
fn each_crate_is_in_the_map_and_uses_only_crates_above_it() {
    let (map, crates) = (map(), crates());
    assert!(crates.contains_key("control/shoal"), "{crates:?}");
    for row in &map {
        assert!(root().join(row).is_dir(), "the map names {row}");
    }
    for (directory, used) in crates.iter().filter(|(directory, _)| !is_second_build(directory)) {
        let row = map.iter().position(|row| row == directory);
        let above = &map[..row.unwrap_or_else(|| panic!("the map lacks {directory}"))];
        for used in used.iter().filter(|used| !is_second_build(used)) {
            assert!(above.contains(&used.as_str()), "{directory} uses {used}, which is below it");
        }
    }
}

#[test]
fn siblings_do_not_use_each_other() {
    let crates = crates();
    assert!(!crates["control/node/agent"].iter().any(|used| used == "control/node/standalone"));
    for (directory, used) in crates.iter().filter(|(path, _)| path.starts_with("runtime/")) {
        assert!(used.iter().all(|used| used.starts_with("runtime/")), "{directory} uses {used:?}");
    }
}

#[test]
fn features_plug_into_the_api_and_the_nodes_and_not_the_other_way_round() {
    for (directory, used) in crates() {
        if directory.starts_with("control/api/") || directory.starts_with("control/node/") {
            let feature = used.iter().find(|used| used.starts_with("control/features/"));
            assert_eq!(feature, None, "{directory}");
        }
    }
}

#[test]
fn stack_files_know_neither_the_commands_nor_the_daemon() {
    let allowed = ["runtime/common", "runtime/labels", "control/model", "control/template"];
    let used = &crates()["control/client/stackfile"];
    assert!(used.iter().all(|used| allowed.contains(&used.as_str())), "{used:?}");
}

#[test]
fn the_files_that_the_page_names_exist() {
    let top = fs::read_dir(root()).expect("it can be read").flatten();
    let top: Vec<String> = top.map(|entry| format!("{}/", entry.file_name().display())).collect();
    let quoted = PAGE.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
    let paths: Vec<&str> =
        quoted.filter(|text| top.iter().any(|top| text.starts_with(top.as_str()))).collect();
    assert!(paths.contains(&"control/node/agent/src/runner.rs"), "{paths:?}");
    for path in paths {
        assert!(root().join(path).exists(), "{path}");
    }
}
