//! Reads `.dockerignore`. The client applies the patterns. Pure.

use shoal_common::clean_path;

/// The patterns of a file, relative to the context and in their shortest form.
pub fn ignore_patterns(content: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(content);
    let lines = text.trim_start_matches('\u{feff}').lines().filter(|line| !line.starts_with('#'));
    let mut patterns = Vec::new();
    for line in lines.map(str::trim).filter(|line| !line.is_empty()) {
        let (sign, pattern) = match line.strip_prefix('!') {
            Some(exception) => ("!", exception.trim_start()),
            None => ("", line),
        };
        let pattern = clean_path(pattern);
        let relative = pattern.strip_prefix('/').filter(|rest| !rest.is_empty());
        patterns.push(format!("{sign}{}", relative.unwrap_or(&pattern)));
    }
    patterns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_cleaned_as_by_docker() {
        let file = "\u{feff}# note\r\n/build/\r\n\n ! ./src//a \n #x\n../up\n**/*.log";
        assert_eq!(
            ignore_patterns(file.as_bytes()),
            ["build", "!src/a", "#x", "../up", "**/*.log"]
        );
    }
}
