//! The `additional_contexts` of a build.
use crate::values::pairs;
use serde_json::Value;
use std::{collections::BTreeMap, str::FromStr};

/// What a name in a Dockerfile's `FROM` or `from=` stands for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BuildContext {
    /// A directory, relative to that of the stack file.
    Directory(String),
    /// An image, by its name or id.
    Image(String),
    /// The image that another service builds.
    Service(String),
}

impl FromStr for BuildContext {
    type Err = String;

    fn from_str(text: &str) -> Result<BuildContext, String> {
        if let Some(image) = text.strip_prefix("docker-image://") {
            Ok(BuildContext::Image(image.to_owned()))
        } else if let Some(service) = text.strip_prefix("service:") {
            Ok(BuildContext::Service(service.to_owned()))
        } else if text.is_empty() || text.contains("://") || text.starts_with("git@") {
            Err(format!("{text:?} is not a directory, docker-image://IMAGE or service:NAME"))
        } else {
            Ok(BuildContext::Directory(text.to_owned()))
        }
    }
}

/// Reads a mapping, or a list of `NAME=VALUE`.
pub(crate) fn read(given: &Value) -> Result<BTreeMap<String, BuildContext>, String> {
    let mut contexts = BTreeMap::new();
    for (name, text) in pairs(given)? {
        let context = text.unwrap_or_default().parse();
        let context = context.map_err(|why| format!("build.additional_contexts.{name}: {why}"))?;
        contexts.insert(name, context);
    }
    Ok(contexts)
}

/// Rewrites the paths of directories. Mistakes are left for [`read`] to report.
pub(crate) fn map_directories(given: &mut Value, rewrite: impl Fn(&str) -> String) {
    let Ok(all) = pairs(given) else { return };
    let rewritten = all.into_iter().map(|(name, text)| match text.as_deref().map(str::parse) {
        Some(Ok(BuildContext::Directory(path))) => (name, Some(rewrite(&path))),
        _ => (name, text),
    });
    *given = rewritten.collect();
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_directories_are_relative_to_their_file() {
        let mut given = json!(["a=lib", "b=docker-image://x:1", "c=service:base"]);
        map_directories(&mut given, |path| format!("/shop/{path}"));
        let expected = [
            BuildContext::Directory("/shop/lib".into()),
            BuildContext::Image("x:1".into()),
            BuildContext::Service("base".into()),
        ];
        assert_eq!(Vec::from_iter(read(&given).unwrap().into_values()), expected);
        let error = read(&json!({ "a": "https://example.test/a.git" })).unwrap_err();
        assert!(error.starts_with("build.additional_contexts.a: "), "{error}");
    }
}
