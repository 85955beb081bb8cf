//! The crate's modules import each other in one direction only.
use std::{fs, path::Path};

/// The modules from the bottom up. Each may import those before it.
const ORDER: &str = "backend image_source balancing diagnosis tunnel daemon metrics times pass error filters \
    browser server params stream api_version lookup session authorization convert events audit \
    context fence limits task_usage cluster routes gate feature router serve memory testserver";

/// The code in a file or directory, without comments; empty if there is none.
fn code(path: &Path) -> String {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.map(|entry| code(&entry.unwrap().path())).collect();
    }
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().filter(|line| !line.trim_start().starts_with("//")).collect()
}

/// The first names of the paths that follow a `crate::`, also in a list in braces.
fn imported(after_crate: &str) -> Vec<&str> {
    let (mut starts, mut depth) = (vec![0], 0);
    for (at, letter) in after_crate.char_indices() {
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        match (depth, letter) {
            (0, _) => break,
            (1, '{' | ',') => starts.push(at + 1),
            _ => {}
        }
    }
    let ends_name = |letter: char| !letter.is_alphanumeric() && letter != '_';
    starts.iter().filter_map(|at| after_crate[*at..].trim_start().split(ends_name).next()).collect()
}

#[test]
fn a_module_imports_only_those_below_it() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let order: Vec<&str> = ORDER.split_whitespace().collect();
    for entry in fs::read_dir(source).unwrap() {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        if module == "lib" {
            continue;
        }
        let place = order.iter().position(|known| *known == module);
        let above = &order[place.unwrap_or_else(|| panic!("add {module} to ORDER")) + 1..];
        for name in code(&path).split("crate::").skip(1).flat_map(imported) {
            assert!(!above.contains(&name), "{module} imports {name}, which is above it");
        }
    }
}
