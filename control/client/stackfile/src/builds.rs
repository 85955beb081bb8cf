//! The `build` of services.
use crate::{
    BuildContext, SecretSource, StackError, Variable, build_contexts,
    values::{bytes, check_keys, entries, flag, host_entries, pairs, scalar, texts},
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const APPLIED: [&str; 15] = [
    "context",
    "additional_contexts",
    "dockerfile",
    "dockerfile_inline",
    "args",
    "target",
    "secrets",
    "labels",
    "network",
    "no_cache",
    "pull",
    "extra_hosts",
    "shm_size",
    "tags",
    "platforms",
];
/// The image is the same without these.
const IGNORED: [&str; 6] = ["cache_from", "cache_to", "provenance", "sbom", "isolation", "ulimits"];
/// These need BuildKit.
const REFUSED: [&str; 3] = ["ssh", "privileged", "entitlements"];

/// How an image is built.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Build {
    /// A directory, relative to that of the stack file.
    pub context: String,
    /// Further contexts, by the names that the Dockerfile uses.
    pub contexts: BTreeMap<String, BuildContext>,
    /// Relative to the context. `None`: the usual name.
    pub dockerfile: Option<String>,
    /// The Dockerfile's text, in place of a file.
    pub inline: Option<String>,
    /// Values of `ARG`.
    pub args: BTreeMap<String, String>,
    /// Labels of the image.
    pub labels: BTreeMap<String, String>,
    /// What `RUN --mount=type=secret` finds, by id.
    pub secrets: BTreeMap<String, SecretSource>,
    /// Further parameters of `POST /build`, such as `target` and `t`.
    pub parameters: Vec<(&'static str, String)>,
    /// Keys that have no effect.
    pub ignored: Vec<&'static str>,
}

/// The services that have `build`, each with its `image` if it has one.
pub fn with_build(file: &Value) -> BTreeMap<String, Option<String>> {
    let services = file["services"].as_object().into_iter().flatten();
    let built = services.filter(|(_, service)| !service["build"].is_null());
    built.map(|(name, it)| (name.clone(), it["image"].as_str().map(str::to_owned))).collect()
}

/// Reads the `build` of a service in a file that was [loaded](crate::load).
///
/// # Errors
/// If it has a key that cannot be applied.
pub fn build_of(file: &Value, service: &str, variable: Variable<'_>) -> Result<Build, StackError> {
    read(file, &file["services"][service], variable)
        .map_err(|reason| StackError::Service { key: service.to_owned(), reason })
}

fn read(file: &Value, service: &Value, variable: Variable<'_>) -> Result<Build, String> {
    let short = serde_json::json!({ "context": service["build"] });
    let given = if service["build"].is_object() { &service["build"] } else { &short };
    check_keys("build", given, &[&APPLIED[..], &IGNORED, &REFUSED].concat())?;
    let is_set = |key: &&str| !given[*key].is_null() && given[*key] != false;
    if let Some(key) = REFUSED.into_iter().find(is_set) {
        return Err(format!(
            "build.{key} needs BuildKit: build with Docker, and deploy with --send"
        ));
    }
    let text = |value: &Value| scalar(value).map(|text| Some(text).filter(|it| !it.is_empty()));
    let mut parameters = Vec::new();
    for (key, parameter) in [("target", "target"), ("network", "networkmode")] {
        parameters.extend(text(&given[key])?.map(|value| (parameter, value)));
    }
    for (key, parameter) in [("no_cache", "nocache"), ("pull", "pull")] {
        parameters
            .extend((is_set(&key) && flag(&given[key])?).then(|| (parameter, "1".to_owned())));
    }
    if is_set(&"shm_size") {
        parameters.push(("shmsize", bytes(&given["shm_size"])?.to_string()));
    }
    let hosts = host_entries(&given["extra_hosts"])?.into_iter();
    parameters.extend(hosts.map(|(name, address)| ("extrahosts", format!("{name}:{address}"))));
    let tags = text(&service["image"])?.into_iter().chain(texts(&given["tags"])?);
    parameters.extend(tags.map(|tag| ("t", tag)));
    // With several platforms the image is that of the node that builds it.
    let mut platforms = texts(&given["platforms"])?;
    let platform = text(&service["platform"])?.or(platforms.pop().filter(|_| platforms.is_empty()));
    parameters.extend(platform.map(|platform| ("platform", platform)));
    // An argument without a value takes that of the environment, and else the Dockerfile's own.
    let args = pairs(&given["args"])?.into_iter();
    let args =
        args.filter_map(|(name, value)| value.or_else(|| variable(&name)).map(|it| (name, it)));
    let labels = pairs(&given["labels"])?.into_iter();
    Ok(Build {
        context: text(&given["context"])?.unwrap_or_else(|| ".".to_owned()),
        contexts: build_contexts::read(&given["additional_contexts"])?,
        dockerfile: text(&given["dockerfile"])?,
        inline: text(&given["dockerfile_inline"])?,
        args: args.collect(),
        labels: labels.map(|(name, value)| (name, value.unwrap_or_default())).collect(),
        secrets: entries(given, "secrets")?
            .iter()
            .map(|it| secret(file, it))
            .collect::<Result<_, _>>()?,
        parameters,
        ignored: IGNORED.into_iter().filter(is_set).collect(),
    })
}

fn source_of(entry: &Value) -> Option<&str> {
    entry.as_str().or(entry["source"].as_str())
}

fn secret(file: &Value, entry: &Value) -> Result<(String, SecretSource), String> {
    let name = source_of(entry).ok_or("build.secrets: an entry has no source")?;
    let text = |key: &str| file["secrets"][name][key].as_str().map(str::to_owned);
    let source =
        text("file").map(SecretSource::File).or(text("environment").map(SecretSource::Variable));
    let source =
        source.ok_or_else(|| format!("build.secrets: {name} has no file and no environment"))?;
    Ok((entry["target"].as_str().unwrap_or(name).to_owned(), source))
}

/// Gives services their images in place of `build`. Secrets that only builds have used are taken out,
/// so that they are not stored in the cluster.
pub fn set_images(file: &mut Value, images: &BTreeMap<String, String>) {
    let sources = |list: &Value| -> BTreeSet<String> {
        list.as_array().into_iter().flatten().filter_map(source_of).map(str::to_owned).collect()
    };
    let (mut of_builds, mut mounted) = (BTreeSet::new(), BTreeSet::new());
    for (name, service) in
        file.get_mut("services").and_then(Value::as_object_mut).into_iter().flatten()
    {
        mounted.extend(sources(&service["secrets"]));
        if let Some((image, fields)) = images.get(name).zip(service.as_object_mut()) {
            of_builds.extend(sources(&fields.remove("build").unwrap_or_default()["secrets"]));
            fields.remove("platform");
            fields.insert("image".to_owned(), image.as_str().into());
        }
    }
    if let Some(secrets) = file.get_mut("secrets").and_then(Value::as_object_mut) {
        secrets.retain(|name, _| mounted.contains(name) || !of_builds.contains(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn file(build: Value) -> Value {
        json!({
            "services": { "web": { "build": build, "image": "shop:1", "secrets": ["both"] } },
            "secrets": { "pip": { "environment": "PIP" }, "both": { "file": "b" }, "other": { "external": true } },
        })
    }

    fn read(build: Value) -> Result<Build, String> {
        let variable = |name: &str| (name == "SET").then(|| "yes".to_owned());
        build_of(&file(build), "web", &variable).map_err(|error| error.to_string())
    }

    #[test]
    fn the_short_and_the_long_form_are_read() {
        assert_eq!(read(json!("app")), read(json!({ "context": "app", "privileged": false })));
        let build = read(json!({
            "target": "prod", "pull": "true", "args": ["A=1", "SET", "UNSET"], "cache_from": ["x"],
            "secrets": ["both", { "source": "pip", "target": "index" }], "shm_size": "1k",
        }))
        .unwrap();
        assert_eq!((&*build.context, &build.ignored[..]), (".", &["cache_from"][..]));
        assert_eq!(json!(build.args), json!({ "A": "1", "SET": "yes" }));
        let expected =
            json!([["target", "prod"], ["pull", "1"], ["shmsize", "1024"], ["t", "shop:1"]]);
        assert_eq!(json!(build.parameters), expected);
        assert_eq!(build.secrets["index"], SecretSource::Variable("PIP".into()));
    }

    #[test]
    fn a_later_file_adds_to_a_build_in_either_form() {
        let mut service = json!({ "build": "app" });
        for later in [json!({ "args": ["A=1", "B=1"] }), json!({ "args": { "B": "2" } })] {
            crate::merge::definition(&mut service, json!({ "build": later }));
        }
        assert_eq!(service["build"], json!({ "context": "app", "args": { "A": "1", "B": "2" } }));
    }

    #[test]
    fn what_cannot_be_built_is_refused_by_its_key() {
        for (build, words) in [
            (json!({ "ssh": ["default"] }), "build.ssh needs BuildKit"),
            (json!({ "contxt": "." }), "contxt"),
            (json!({ "secrets": ["other"] }), "other has no file"),
        ] {
            let refusal = read(build).unwrap_err();
            assert!(refusal.contains(words), "{refusal}");
        }
    }

    #[test]
    fn a_secret_of_a_build_alone_does_not_reach_the_cluster() {
        let mut file = file(json!({ "secrets": ["pip", "both"] }));
        set_images(&mut file, &[("web".into(), "shop_web:0a".into())].into());
        assert_eq!(file["services"]["web"], json!({ "image": "shop_web:0a", "secrets": ["both"] }));
        assert_eq!(Vec::from_iter(file["secrets"].as_object().unwrap().keys()), ["both", "other"]);
    }
}
