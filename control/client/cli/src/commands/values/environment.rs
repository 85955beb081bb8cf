//! Environment variables, and labels, from flags and files.
use super::Parsed;
use shoal_stackfile::forms::lines_of;
use std::{
    env, fs,
    path::{Path, PathBuf},
};

/// Variables of a service. `KEY` alone takes its value from this program's environment, and is
/// omitted if it is not set there.
pub(crate) fn set_variables(given: &[String]) -> Vec<String> {
    let value = |entry: &String| match entry.contains('=') {
        true => Some(entry.clone()),
        false => env::var(entry).ok().map(|value| format!("{entry}={value}")),
    };
    given.iter().filter_map(value).collect()
}

/// Variables of a container or an exec: those of the files, then those of the flags. `KEY` alone in
/// a flag that is not set here stays: it removes the variable of the image.
pub(crate) fn variables(files: &[PathBuf], flags: &[String]) -> Parsed<Option<Vec<String>>> {
    let mut all = Vec::new();
    for file in files {
        all.extend(set_variables(&lines(file)?));
    }
    for flag in flags {
        if flag.is_empty() || flag.starts_with('=') {
            return Err(format!("invalid environment variable: {flag}"));
        }
        match env::var(flag) {
            Ok(value) if !flag.contains('=') => all.push(format!("{flag}={value}")),
            _ => all.push(flag.clone()),
        }
    }
    Ok(Some(all).filter(|all| !all.is_empty()))
}

/// The lines `KEY=value` or `KEY` of a file. `#` begins a comment.
pub(crate) fn lines(path: &Path) -> Parsed<Vec<String>> {
    let text = fs::read_to_string(path).map_err(|e| format!("open {}: {e}", path.display()))?;
    Ok(lines_of(&text, &path.display().to_string())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_come_before_flags_and_names_without_a_value_are_looked_up() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("env");
        fs::write(&file, "\u{feff}# remark\n\nA=file\n  B=two words \nNOT_SET_ANYWHERE_4711\n")
            .unwrap();
        let given = ["A=flag", "NOT_SET_ANYWHERE_4711"].map(str::to_owned);
        let files = [file.clone()];
        let all = variables(&files, &given).unwrap().unwrap();
        assert_eq!(all, ["A=file", "B=two words ", "A=flag", "NOT_SET_ANYWHERE_4711"]);
        assert_eq!(set_variables(&given), ["A=flag"]);
        assert_eq!(variables(&[], &[]), Ok(None));
        assert!(variables(&[], &["=x".to_owned()]).is_err());
        fs::write(&file, "no name=1\n").unwrap();
        assert!(variables(&files, &[]).unwrap_err().contains("no name"));
    }
}
