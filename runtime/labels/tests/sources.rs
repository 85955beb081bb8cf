//! Holds the manual and the other crates against the table.
use shoal_labels::{ALL, Effect, FrontendKind, Label, Replaces, TRAFFIC_LABELS};
use std::{
    env, fs,
    path::{Path, PathBuf},
};

/// Begins the line before a table that is made here. The topic follows.
const MARK: &str = "<!-- labels: ";
/// Names of files and of the attributes of spans.
const NO_LABELS: [&str; 7] = ["sock", "service", "proto", "v1", "bpf.o", "caller", "task.id"];

fn files(below: &str, extension: &str) -> Vec<(PathBuf, String)> {
    let mut left = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(below)];
    let mut found = Vec::new();
    while let Some(path) = left.pop() {
        if ["tests", "tests.rs", "runtime/labels"].iter().any(|end| path.ends_with(end)) {
            continue;
        }
        left.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
        if path.extension().is_some_and(|own| own == extension) {
            found.push((path.clone(), fs::read_to_string(path).expect("it is text")));
        }
    }
    assert!(!found.is_empty(), "{below}");
    found
}

/// Each exempt cell has the number of its reason, and a second table follows with the reasons.
fn effects() -> String {
    let nouns = FrontendKind::ALL.map(FrontendKind::noun);
    let mut text =
        format!("| label | {} |\n|---|{}\n", nouns.join(" | "), "---|".repeat(nouns.len()));
    for label in &TRAFFIC_LABELS {
        let cells = FrontendKind::ALL.map(|kind| match label.effect(kind) {
            Effect::Applies => "yes".to_owned(),
            Effect::Rejected => "rejected".to_owned(),
            Effect::Exempt(reason) => {
                format!("({})", reasons().iter().take_while(|known| **known != reason).count() + 1)
            }
        });
        text += &format!("| `{}` | {} |\n", label.name, cells.join(" | "));
    }
    text
}

fn reasons() -> Vec<&'static str> {
    let mut reasons = Vec::new();
    for label in &TRAFFIC_LABELS {
        for kind in FrontendKind::ALL {
            if let Effect::Exempt(reason) = label.effect(kind)
                && !reasons.contains(&reason)
            {
                reasons.push(reason);
            }
        }
    }
    reasons
}

fn table(topic: &str) -> String {
    if topic == "effects" {
        return effects();
    }
    if topic == "replacing" {
        let rows = ALL.iter().filter_map(|row| match row.replaces_tasks() {
            Replaces::When(condition) => Some(format!("| `{}` | {condition} |\n", row.name)),
            Replaces::Never | Replaces::Always => None,
        });
        return "| label | replaces tasks if |\n|---|---|\n".to_owned() + &String::from_iter(rows);
    }
    if topic == "exemptions" {
        let rows =
            (1..).zip(reasons()).map(|(number, reason)| format!("| ({number}) | {reason} |\n"));
        return "| | no effect, because |\n|---|---|\n".to_owned() + &String::from_iter(rows);
    }
    let rows = Vec::from_iter(ALL.iter().filter(|row| row.topic == topic));
    let has_places = rows.iter().any(|row| row.places != rows[0].places);
    let shown = [true, has_places, true, true, !rows[0].default.is_empty()];
    let line = |cells: [&str; 5]| {
        let cells = cells.into_iter().zip(shown).filter(|(_, is_shown)| *is_shown);
        format!("| {} |\n", Vec::from_iter(cells.map(|(cell, _)| cell)).join(" | "))
    };
    let row = |row: &&Label| {
        let name = format!("`{}`{}", row.name, if row.guards { " (strict)" } else { "" });
        let places = Vec::from_iter(row.places.iter().map(|place| format!("{place:?}")));
        let value = row.value.manual();
        line([&name, &places.join(", ").to_lowercase(), &value, row.effect, row.default])
    };
    let head =
        line(["label", "on", "value", "effect", "default"]) + &line(["---"; 5]).replace(' ', "");
    head + &String::from_iter(rows.iter().map(row))
}

#[test]
fn the_manuals_tables_are_made_from_the_table() {
    for (path, text) in files("docs", "md") {
        let (mut made, mut lines) = (String::new(), text.split_inclusive('\n').peekable());
        while let Some(line) = lines.next() {
            made += line;
            if let Some(topic) = line.strip_prefix(MARK) {
                made += &table(topic.trim_end_matches(" -->\n"));
                while lines.next_if(|line| line.starts_with('|')).is_some() {}
            }
        }
        if path.ends_with("docs/reference/labels.md") {
            for row in ALL.iter().filter(|row| !row.places.is_empty()) {
                assert!(made.contains(&format!("| `{}`", row.name)), "it lacks {}", row.name);
            }
        }
        if made != text {
            let may_write = env::var_os("SHOAL_WRITE_DOCS").is_some();
            assert!(may_write, "{} is outdated: run this with SHOAL_WRITE_DOCS=1", path.display());
            fs::write(path, made).unwrap();
        }
    }
}

/// Whether a word of the code is a label's name, or looks like one that the table lacks.
fn is_label(word: &str) -> bool {
    let is_prefix = word.ends_with('.') && ALL.iter().any(|row| row.name.starts_with(word));
    let word = word.trim_end_matches('.');
    let is_own = word
        .strip_prefix("shoal.")
        .is_some_and(|rest| !NO_LABELS.iter().any(|other| rest.starts_with(other)));
    !is_prefix && (is_own || shoal_labels::find(word).is_some())
}

#[test]
fn no_other_code_spells_the_name_of_a_label() {
    let mut spelt = Vec::new();
    for (path, text) in
        ["control", "dataplane", "runtime"].into_iter().flat_map(|top| files(top, "rs"))
    {
        // Tests spell names as users do, and so notice a name that changes.
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for (line, number) in
            code.lines().zip(1..).filter(|(line, _)| !line.trim().starts_with("//"))
        {
            let words = line.split(|c: char| !c.is_ascii_alphanumeric() && !"._-(".contains(c));
            // A parenthesis after the word makes it the call of a method.
            let words = words.filter_map(|word| word.rsplit('(').next());
            let names = words.filter(|word| word.contains('.') && is_label(word));
            spelt.extend(names.map(|name| format!("{}:{number}: {name}", path.display())));
        }
    }
    assert!(spelt.is_empty(), "use the constants of shoal-labels:\n{}", spelt.join("\n"));
}
