//! The crates in the program: a bill of materials, and their licences.

use crate::{architecture::Architecture, process, workspace};
use anyhow::Context as _;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    process::Command,
};

/// Beginnings of the names of files that a crate's licence demands to be passed on.
const LICENCE_FILES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

/// Cargo's metadata of the crates that are linked into the program.
pub(super) struct Inventory {
    /// By cargo's package id.
    crates: BTreeMap<String, Value>,
    /// Ids of the crates that each crate uses.
    uses: BTreeMap<String, Vec<String>>,
}

impl Inventory {
    pub(super) fn read(architecture: Architecture) -> anyhow::Result<Self> {
        // Only `cargo tree` knows which optional dependencies this program has.
        let tree = ["tree", "--package=shoal", "--edges=normal,no-proc-macro", "--prefix=none"];
        let tree = process::output(cargo(&tree).args(["--target", &architecture.rust_target()]))?;
        let metadata = process::output(&mut cargo(&["metadata", "--format-version=1"]))?;
        Self::parse(&tree, &serde_json::from_str(&metadata)?)
    }

    fn parse(tree: &str, metadata: &Value) -> anyhow::Result<Self> {
        // A line is `NAME vVERSION (PATH)`.
        let linked: BTreeSet<(&str, &str)> = tree
            .lines()
            .filter_map(|line| {
                let mut words = line.split(' ');
                Some((words.next()?, words.next()?.strip_prefix('v')?))
            })
            .collect();
        let mut crates = BTreeMap::new();
        for package in metadata["packages"].as_array().context("cargo lists no packages")? {
            if linked.contains(&(text(package, "name"), text(package, "version"))) {
                crates.insert(text(package, "id").to_owned(), package.clone());
            }
        }
        let mut uses = BTreeMap::new();
        for node in metadata["resolve"]["nodes"].as_array().context("cargo lists no nodes")? {
            if crates.contains_key(text(node, "id")) {
                let used = node["dependencies"].as_array().into_iter().flatten();
                let used = used.filter_map(Value::as_str).filter(|id| crates.contains_key(*id));
                uses.insert(text(node, "id").to_owned(), used.map(str::to_owned).collect());
            }
        }
        Ok(Self { crates, uses })
    }

    /// Returns the bill of materials in CycloneDX's format.
    pub(super) fn bill(&self) -> anyhow::Result<String> {
        let (program, libraries): (Vec<_>, Vec<_>) =
            self.crates.values().partition(|package| text(package, "name") == "shoal");
        let program = program.first().context("cargo does not list the program itself")?;
        let uses = |(id, used): (&String, &Vec<String>)| {
            let used = used.iter().map(|id| reference(&self.crates[id]));
            json!({ "ref": reference(&self.crates[id]), "dependsOn": used.collect::<Vec<_>>() })
        };
        let bill = json!({
            "bomFormat": "CycloneDX",
            "specVersion": "1.5",
            "version": 1,
            "metadata": { "component": component(program, "application") },
            "components":
                libraries.iter().map(|package| component(package, "library")).collect::<Vec<_>>(),
            "dependencies": self.uses.iter().map(uses).collect::<Vec<_>>(),
        });
        Ok(serde_json::to_string_pretty(&bill)? + "\n")
    }

    /// Returns the texts of all licences, each after the crates that have it.
    pub(super) fn licences(&self) -> anyhow::Result<String> {
        let mut crates_by_text: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for package in self.crates.values().filter(|package| !package["source"].is_null()) {
            let manifest = Path::new(text(package, "manifest_path"));
            let directory = manifest.parent().context("a manifest is in a directory")?;
            for entry in fs::read_dir(directory)? {
                let path = entry?.path();
                let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
                if path.is_file() && LICENCE_FILES.iter().any(|start| name.starts_with(start)) {
                    let licence = String::from_utf8_lossy(&fs::read(&path)?).trim().to_owned();
                    crates_by_text.entry(licence).or_default().insert(reference(package));
                }
            }
        }
        let one = |(licence, crates): (&String, &BTreeSet<String>)| {
            let crates: Vec<&str> = crates.iter().map(String::as_str).collect();
            format!("{}\n\n{licence}\n", crates.join(", "))
        };
        let line = format!("\n{}\n\n", "-".repeat(80));
        Ok(crates_by_text.iter().map(one).collect::<Vec<_>>().join(&line))
    }
}

fn cargo(arguments: &[&str]) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(workspace::root()).args(arguments).arg("--locked");
    cargo
}

/// Returns a text of a JSON object, or an empty one.
fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap_or_default()
}

fn reference(package: &Value) -> String {
    format!("{}@{}", text(package, "name"), text(package, "version"))
}

fn component(package: &Value, kind: &str) -> Value {
    let mut component = json!({
        "type": kind,
        "bom-ref": reference(package),
        "name": text(package, "name"),
        "version": text(package, "version"),
    });
    // Old manifests have a slash between alternatives. Some name only a file.
    let licence: Vec<&str> = text(package, "license").split('/').map(str::trim).collect();
    if licence != [""] {
        component["licenses"] = json!([{ "expression": licence.join(" OR ") }]);
    }
    if !package["source"].is_null() {
        let address = format!("pkg:cargo/{}", reference(package).replace('+', "%2B"));
        component["purl"] = address.into();
    }
    component
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bill_lists_what_is_linked_and_nothing_else() {
        let package = |name: &str, version: &str, source: Value| {
            json!({ "id": name, "name": name, "version": version, "license": "MIT/Apache-2.0",
                    "source": source })
        };
        let metadata = json!({
            "packages": [
                package("shoal", "0.1.0", Value::Null),
                package("zstd-sys", "2.0.1+zstd.1", "registry".into()),
                package("proptest", "1.0.0", "registry".into()),
            ],
            "resolve": { "nodes": [
                { "id": "shoal", "dependencies": ["zstd-sys", "proptest"] },
                { "id": "zstd-sys", "dependencies": [] },
                { "id": "proptest", "dependencies": ["zstd-sys"] },
            ] },
        });
        let tree = "shoal v0.1.0 (/src/control/shoal)\nzstd-sys v2.0.1+zstd.1\n";
        let bill = Inventory::parse(tree, &metadata).unwrap().bill().unwrap();
        let bill: Value = serde_json::from_str(&bill).unwrap();
        assert_eq!(bill["metadata"]["component"]["name"], "shoal");
        let libraries = bill["components"].as_array().unwrap();
        assert_eq!(libraries.len(), 1);
        assert_eq!(libraries[0]["purl"], "pkg:cargo/zstd-sys@2.0.1%2Bzstd.1");
        assert_eq!(libraries[0]["licenses"][0]["expression"], "MIT OR Apache-2.0");
        let uses = json!([
            { "ref": "shoal@0.1.0", "dependsOn": ["zstd-sys@2.0.1+zstd.1"] },
            { "ref": "zstd-sys@2.0.1+zstd.1", "dependsOn": [] },
        ]);
        assert_eq!(bill["dependencies"], uses);
    }
}
