//! Reads what a client wants to have built. Pure.
//!
//! Each option is applied, rejected or reported in a warning, unless it only describes the client.

#[cfg(test)]
mod tests;

use crate::{
    Error,
    messages::{BridgeRequest, Definition, Exporter, IMAGE_SCHEME, SolveRequest},
};
use serde_json::json;
use std::collections::BTreeMap;

/// buildx replaces `host-gateway` with an address that it gets before the build has a network. So it gets
/// the dummy address of RFC 7600, which is turned back into that word.
pub(crate) const HOST_GATEWAY: &str = "192.0.0.8";
/// Maximum number of named contexts of a build.
const MAX_CONTEXTS: usize = 100;
/// How the address of an archive from the client's standard input begins.
const UPLOAD: &str = "http://buildkit-session/";
/// Options that `POST /build` has under the same name.
const SAME: [&str; 8] = [
    "target",
    "memory",
    "memswap",
    "cpushares",
    "cpuperiod",
    "cpuquota",
    "cpusetcpus",
    "cpusetmems",
];
/// Build arguments that change how BuildKit builds.
const IGNORED_ARGUMENTS: [&str; 3] =
    ["SOURCE_DATE_EPOCH", "BUILDKIT_SANDBOX_HOSTNAME", "BUILDKIT_CACHE_MOUNT_NS"];
/// Options of an image that the client handles, or that ask for what happens anyway.
const CLIENT_EXPORT_OPTIONS: [&str; 6] = ["name", "push", "load", "unpack", "store", "context"];

/// A build of a Dockerfile.
#[derive(Debug, PartialEq, Eq)]
pub struct BuildRequest {
    /// The session that has secrets, logins and uploads.
    pub session: String,
    /// The main context.
    pub context: Source,
    /// The directory with the Dockerfile. `None`: it is in a main context that is not local.
    pub dockerfile_directory: Option<Directory>,
    /// The Dockerfile's path there.
    pub dockerfile: String,
    /// A policy that the client would apply if the main context had this file. The build must fail then.
    pub policy_file: Option<String>,
    /// The named contexts.
    pub contexts: BTreeMap<String, Source>,
    /// The other options, as the parameters of `POST /build` that mean the same.
    pub parameters: Vec<(String, String)>,
    /// What is ignored.
    pub warnings: Vec<String>,
}

/// Where a context is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// On the client.
    Local(Directory),
    /// In an archive that the session uploads under this name.
    Upload(String),
    /// In an image with this name or id.
    Image(String),
    /// At any other address, such as that of a Git repository.
    Remote(String),
}

/// A directory on the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory {
    /// The session that offers it.
    pub session: String,
    /// Its name in that session.
    pub name: String,
    /// Tells it apart from other directories that have had this name. It may be empty.
    pub hint: String,
}

/// Collects a request while its options are read.
struct Reader<'a> {
    solve: &'a SolveRequest,
    bridge: &'a BridgeRequest,
    request: BuildRequest,
    arguments: BTreeMap<&'a str, &'a str>,
    labels: BTreeMap<&'a str, &'a str>,
}

impl BuildRequest {
    pub(crate) fn read(solve: &SolveRequest, bridge: BridgeRequest) -> Result<BuildRequest, Error> {
        check_kind(solve, &bridge)?;
        let option = |name: &str| bridge.options.get(name).map(String::as_str);
        let local = |name: &str| directory(solve, &bridge, name, "");
        let context = match option("context") {
            None => Source::Local(local(option("contextkey").unwrap_or("context"))),
            Some(address) => match address.strip_prefix(UPLOAD) {
                Some(name) => Source::Upload(name.to_owned()),
                None => Source::Remote(address.to_owned()),
            },
        };
        let usual = matches!(context, Source::Local(_)).then_some("dockerfile");
        let dockerfile_directory = option("dockerfilekey").or(usual).map(local);
        let dockerfile = option("filename").unwrap_or("Dockerfile").to_owned();
        let wants_policy = !solve.source_policy_session.is_empty()
            && matches!(context, Source::Remote(_))
            && dockerfile_directory.is_none();
        let request = BuildRequest {
            session: solve.session.clone(),
            context,
            dockerfile_directory,
            policy_file: wants_policy.then(|| format!("{dockerfile}.rego")),
            dockerfile,
            contexts: BTreeMap::new(),
            parameters: Vec::new(),
            warnings: Vec::new(),
        };
        let arguments = BTreeMap::new();
        let mut reader =
            Reader { solve, bridge: &bridge, request, arguments, labels: BTreeMap::new() };
        for (name, value) in &bridge.options {
            reader.option(name, value)?;
        }
        for exporter in exporters(solve) {
            reader.exporter(&exporter)?;
        }
        reader.cache()?;
        reader.set("buildargs", json!(reader.arguments).to_string());
        reader.set("labels", json!(reader.labels).to_string());
        Ok(reader.request)
    }
}

/// Accepts only builds of Dockerfiles.
fn check_kind(solve: &SolveRequest, bridge: &BridgeRequest) -> Result<(), Error> {
    if solve.source_policy.is_some() {
        return Err(unsupported("source policies"));
    }
    if bridge.inputs.contains_key("context") || bridge.inputs.contains_key("dockerfile") {
        return Err(unsupported("a context from a remote Bake file"));
    }
    let syntax = bridge.options.get("source").map_or("", String::as_str);
    match bridge.frontend.as_str() {
        "dockerfile.v0" => Ok(()),
        "gateway.v0"
            if syntax.trim_start_matches("docker.io/").starts_with("docker/dockerfile") =>
        {
            Ok(())
        }
        "" => Err(Error::Graph),
        other => Err(unsupported(format!("the frontend {other} {syntax}").trim_end())),
    }
}

/// Clients before BuildKit 0.13 name their only exporter in other fields.
pub(crate) fn exporters(solve: &SolveRequest) -> Vec<Exporter> {
    if solve.exporters.is_empty() && !solve.old_exporter.is_empty() {
        let options = solve.old_exporter_options.clone();
        return vec![Exporter { kind: solve.old_exporter.clone(), options }];
    }
    solve.exporters.clone()
}

fn directory(solve: &SolveRequest, bridge: &BridgeRequest, name: &str, hint: &str) -> Directory {
    let shared = bridge.options.get(&format!("local-sessionid:{name}"));
    let session = shared.unwrap_or(&solve.session).clone();
    Directory { session, name: name.to_owned(), hint: hint.to_owned() }
}

impl<'a> Reader<'a> {
    fn option(&mut self, name: &'a str, value: &'a str) -> Result<(), Error> {
        match name.split_once(':') {
            Some(("build-arg", name)) => {
                if IGNORED_ARGUMENTS.contains(&name) {
                    self.warn(format!("{name} is only an ordinary build argument in Buildah"));
                }
                self.arguments.insert(name, value);
            }
            Some(("label", name)) => drop(self.labels.insert(name, value)),
            Some(("context", name)) => self.named_context(name, value)?,
            Some(("attest", _)) if value.contains("disabled=true") => {}
            Some(("attest", _)) => return Err(unsupported("attestations")),
            Some(("vcs" | "sharedkey" | "local-sessionid" | "input-metadata", _)) => {}
            _ => self.plain_option(name, value)?,
        }
        Ok(())
    }

    fn plain_option(&mut self, name: &str, value: &str) -> Result<(), Error> {
        match name {
            _ if SAME.contains(&name) => self.set(name, value),
            "platform" if value.contains(',') => return Err(unsupported("several platforms")),
            "platform" => self.set(name, value),
            "multi-platform" if value == "true" => return Err(unsupported("manifest lists")),
            "shm-size" => self.set("shmsize", value),
            "force-network-mode" if value != "sandbox" => self.set("networkmode", value),
            "image-resolve-mode" if value == "pull" => self.set("pull", "1"),
            "no-cache" => {
                if !value.is_empty() {
                    self.warn("--no-cache-filter applies to all stages".to_owned());
                }
                self.set("nocache", "1");
            }
            "add-hosts" => {
                for host in value.split(',') {
                    let (name, address) =
                        host.split_once('=').ok_or_else(|| invalid(name, host))?;
                    let address = if address == HOST_GATEWAY { "host-gateway" } else { address };
                    self.set("extrahosts", format!("{name}:{address}"));
                }
            }
            "ulimit" => {
                let limits =
                    value.split(',').map(|text| ulimit(text).ok_or_else(|| invalid(name, text)));
                self.set("ulimits", json!(limits.collect::<Result<Vec<_>, _>>()?).to_string());
            }
            "requestid" => return Err(unsupported("--check and --call")),
            "cgroup-parent" => return Err(unsupported("--cgroup-parent")),
            // These are read elsewhere, or have their default values.
            "context" | "contextkey" | "dockerfilekey" | "filename" | "source" | "cmdline"
            | "cache-from" | "cache-imports" | "frontend.caps" | "multi-platform"
            | "force-network-mode" | "image-resolve-mode" => {}
            _ => return Err(unsupported(&format!("the option {name:?}"))),
        }
        Ok(())
    }

    fn named_context(&mut self, name: &str, value: &str) -> Result<(), Error> {
        if self.request.contexts.len() >= MAX_CONTEXTS {
            return Err(Error::Invalid(format!("a build may have {MAX_CONTEXTS} named contexts")));
        }
        let source = if let Some(local) = value.strip_prefix("local:") {
            let hint = self.bridge.options.get(&format!("sharedkey:localdir:{name}"));
            Source::Local(directory(
                self.solve,
                self.bridge,
                local,
                hint.map_or("", String::as_str),
            ))
        } else if let Some(image) = value.strip_prefix(IMAGE_SCHEME) {
            Source::Image(image.to_owned())
        } else if let Some(input) = value.strip_prefix("input:") {
            let image = self.bridge.inputs.get(input).and_then(Definition::image);
            Source::Image(image.ok_or_else(|| unsupported("a build graph as a context"))?)
        } else {
            Source::Remote(value.to_owned())
        };
        self.request.contexts.insert(name.to_owned(), source);
        Ok(())
    }

    fn exporter(&mut self, exporter: &Exporter) -> Result<(), Error> {
        let pushes = exporter.options.get("push").is_some_and(|value| value != "false");
        match exporter.kind.as_str() {
            // buildx pushes such an image itself.
            "moby" => {}
            "image" if !pushes => {}
            other => return Err(unsupported(&format!("--output type={other}"))),
        }
        let names = exporter.options.get("name").into_iter().flat_map(|names| names.split(','));
        names.for_each(|name| self.set("t", name));
        for name in exporter.options.keys() {
            if !CLIENT_EXPORT_OPTIONS.contains(&name.as_str()) {
                self.warn(format!("the output option {name} is ignored"));
            }
        }
        Ok(())
    }

    fn cache(&mut self) -> Result<(), Error> {
        let Some(cache) = &self.solve.cache else { return Ok(()) };
        if let Some(export) = cache.exports.iter().find(|export| export.kind != "inline") {
            return Err(unsupported(&format!("--cache-to type={}", export.kind)));
        }
        if !cache.exports.is_empty() || !cache.imports.is_empty() {
            let text = "--cache-from and inline caches are ignored: only this node's own build cache is used";
            self.warn(text.to_owned());
        }
        Ok(())
    }

    fn set(&mut self, name: &str, value: impl Into<String>) {
        self.request.parameters.push((name.to_owned(), value.into()));
    }

    fn warn(&mut self, text: String) {
        self.request.warnings.push(text);
    }
}

/// Reads `NAME=SOFT:HARD`.
fn ulimit(text: &str) -> Option<serde_json::Value> {
    let (name, limits) = text.split_once('=')?;
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    Some(
        json!({ "Name": name, "Soft": soft.parse::<i64>().ok()?, "Hard": hard.parse::<i64>().ok()? }),
    )
}

fn unsupported(what: &str) -> Error {
    Error::Unsupported(what.to_owned())
}

fn invalid(name: &str, value: &str) -> Error {
    Error::Invalid(format!("invalid value {value:?} for {name}"))
}
