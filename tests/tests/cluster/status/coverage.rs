//! Every command in the source of a remedy is followed by a test. Reads only files.

use super::advice::LOOKS;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Files with remedies, besides those that name a `Severity`.
const WITH_REMEDIES: [&str; 5] = [
    "decisions/src/copies/advice.rs",
    "decisions/src/diagnosis/",
    "decisions/src/volumes/generations.rs",
    "decisions/src/volumes/placement.rs",
    "model/src/firewall.rs",
];
/// The command line only prints findings. The others are no part of the status.
const OTHERS: [&str; 5] = [
    "client/cli/",
    "client/setup/",
    "decisions/src/diagnosis/host.rs",
    "decisions/src/diagnosis/explanation.rs",
    "shoal/src/doctor/",
];

/// The Rust files below a directory.
fn sources(directory: &Path) -> Vec<(PathBuf, String)> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let read = paths.flat_map(|path| match path.extension() {
        _ if path.is_dir() => sources(&path),
        Some(end) if end == "rs" => vec![(path.clone(), fs::read_to_string(&path).unwrap())],
        _ => Vec::new(),
    });
    read.collect()
}

/// What stands between backticks in the code's texts, with `*` for each argument of a format.
fn forms(source: &str) -> Vec<String> {
    let code = source.split("mod tests {").next().unwrap().lines().map(str::trim);
    let code = Vec::from_iter(code.filter(|line| !line.starts_with("//")));
    let code = code.join("\n").replace("\\\n", "").replace("'`'", "");
    let form = |quoted: &str| Vec::from_iter(quoted.split(['{', '}']).step_by(2)).join("*");
    code.split('`').skip(1).step_by(2).map(form).collect()
}

#[test]
fn a_test_follows_every_command_of_a_remedy() {
    let tests = sources(Path::new("tests/cluster"));
    // A fault, and what the test does with its advice.
    let followed = tests.iter().flat_map(|(_, text)| text.split("advised(").skip(1)).map(|code| {
        let fault = code.split('"').nth(1).unwrap_or_default().replace('-', "");
        (format!("fault::{fault}"), code.split("\n}\n").next().unwrap())
    });
    let (followed, mut missing, mut count) = (Vec::from_iter(followed), Vec::new(), 0);
    for (path, source) in sources(Path::new("../control")) {
        let name = path.strip_prefix("../control").unwrap().to_str().unwrap();
        let is_among = |files: &[&str]| files.iter().any(|file| name.starts_with(file));
        let has_remedies = source.contains("Severity::") || is_among(&WITH_REMEDIES);
        if !has_remedies || is_among(&OTHERS) || name.contains("tests") {
            continue;
        }
        let lower = source.to_lowercase();
        let is_own = |fault: &str| !source.contains("Fault::") || lower.contains(fault);
        for form in forms(&source) {
            let quoted = format!("{form:?}");
            if followed.iter().any(|(fault, code)| code.contains(&quoted) && is_own(fault)) {
                count += 1;
            } else if !LOOKS.iter().any(|look| form.starts_with(look)) {
                missing.push(format!("{name}: {form}"));
            }
        }
    }
    assert!(missing.is_empty(), "no test follows these by `status::advised`: {missing:#?}");
    assert!(count > 30, "only {count} commands were found in the sources");
}
