//! `--volume` and `--tmpfs`.
use super::Parsed;
use crate::paths::absolute;
use std::collections::{HashMap, HashSet};

/// Binds, and the paths of anonymous volumes.
pub(super) fn volumes(flags: &[String]) -> Parsed<(Vec<String>, Vec<String>)> {
    let (mut binds, mut anonymous) = (Vec::new(), Vec::new());
    for flag in flags {
        let invalid = |reason: &str| format!("invalid spec: {flag}: {reason}");
        if flag.is_empty() {
            return Err("invalid empty volume spec".to_owned());
        }
        let parts: Vec<&str> = flag.split(':').collect();
        if parts.contains(&"") {
            return Err(invalid("empty section between colons"));
        }
        match parts.as_slice() {
            [_] => anonymous.push(flag.clone()),
            // A path that begins with a dot is one of this program's host.
            [source, rest @ ..] if rest.len() <= 2 && source.starts_with('.') => {
                let source = absolute(source).map_err(|e| invalid(&e.to_string()))?;
                binds.push(format!("{source}:{}", rest.join(":")));
            }
            [_, _] | [_, _, _] => binds.push(flag.clone()),
            _ => return Err(invalid("too many colons")),
        }
    }
    // Docker takes repeated flags for one.
    let mut seen = HashSet::new();
    binds.retain(|bind| seen.insert(bind.clone()));
    anonymous.sort();
    anonymous.dedup();
    Ok((binds, anonymous))
}

/// `/path:options`. The daemon checks the options.
pub(super) fn tmpfs(flags: &[String]) -> HashMap<String, String> {
    let one = |flag: &String| {
        let (path, options) = flag.split_once(':').unwrap_or((flag, ""));
        (path.to_owned(), options.to_owned())
    };
    flags.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_without_a_source_is_anonymous() {
        let flags = ["/a:/b:ro", "data:/d", "/anon", "/a:/b:ro", "./x:/y"].map(str::to_owned);
        let (binds, anonymous) = volumes(&flags).unwrap();
        let here = absolute("x").unwrap();
        assert_eq!(binds, ["/a:/b:ro".to_owned(), "data:/d".to_owned(), format!("{here}:/y")]);
        assert_eq!(anonymous, ["/anon"]);
        for (text, words) in [
            ("", "invalid empty volume spec"),
            ("a:", "empty section"),
            (":/b", "empty section"),
            ("a:/b:ro:x", "too many colons"),
        ] {
            let refusal = volumes(&[text.to_owned()]).unwrap_err();
            assert!(refusal.contains(words), "{text}: {refusal}");
        }
    }

    #[test]
    fn a_tmpfs_may_have_options() {
        let all = tmpfs(&["/t:size=1m,ro".to_owned(), "/u".to_owned()]);
        assert_eq!((all["/t"].as_str(), all["/u"].as_str()), ("size=1m,ro", ""));
    }
}
