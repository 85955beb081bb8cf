//! Converts Swarm and Compose files into API requests. The command line calls it to deploy and
//! print stacks. It must not contact a daemon or open files, which the caller reads for it.
//!
//! [`load`] merges the files, [`select`] applies profiles, and [`convert`] gives the [`Stack`], which
//! bundles store. [`Stack::typed`] names it for a deployment.
//!
//! | module | content |
//! |---|---|
//! | `project`, `merge`, `yaml` | one file of several, with `include` and `extends` |
//! | `blanks`, `size` | empty entries of lists; size limits |
//! | `order` | `profiles` and `depends_on` |
//! | `interpolate`, `dotenv` | `${VARIABLES}` in texts, and files with their values |
//! | `values` | forms in which stack files have numbers, lists, maps, commands |
//! | `forms`, `publishing` | values and ports that flags write in the same way |
//! | `mounts`, `ports` | short and long forms of these |
//! | `service` | a service's specification for the API |
//! | `deploy`, `builds` | its sections `deploy` and `build` |
//! | `environment`, `modes` | its `env_file` and `label_file`; permission bits |
//! | `intent`, `readings`, `braces` | what Compose and Swarm read differently: restarts, variables |
//! | `shared_network` | the network of another service |
//! | `one_host`, `unused` | keys that only Compose has: those with an equal in a cluster, and the rest |
//! | `addresses` | its `ipv4_address` and `ipv6_address` |
//! | `routes` | routes from the labels of its containers |
//! | `objects` | networks, volumes, configs and secrets |
//! | `typed` | the named stack in the API's types |
//!
//! A stack gets its name only when it is deployed. Until then, names that will begin with the
//! stack's begin with [`OWN`], with which no name in Docker begins.
#![forbid(unsafe_code)]

mod addresses;
mod bind_sources;
mod blanks;
mod braces;
mod build_contexts;
mod builds;
mod deploy;
pub mod dotenv;
mod environment;
mod error;
pub mod forms;
mod hooks;
mod intent;
mod interpolate;
mod merge;
mod modes;
mod mounts;
mod objects;
mod one_host;
mod order;
mod ports;
mod privileges;
mod project;
pub mod publishing;
mod readings;
pub mod routes;
mod service;
mod shared_network;
mod size;
mod typed;
mod unused;
mod values;
mod yaml;

pub use bind_sources::BindSource;
pub use blanks::drop_empty_entries;
pub use build_contexts::BuildContext;
pub use builds::{Build, build_of, set_images, with_build};
pub use error::{FormError, LineError, StackError};
pub use intent::{Intent, Restart};
pub use interpolate::Unset;
pub use merge::definition as merge_definition;
pub use order::{Condition, Need, profiles, select};
pub use project::{Source, load, print, project_name};
pub use readings::{ChosenVariables, Readings};
pub use size::read_limited;
pub use typed::{DeclaredVolume, TypedService, TypedStack};

use objects::Objects;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

/// First character of a name that will have the stack's name in front.
pub const OWN: char = '_';
/// The variable with the name of the stack.
pub const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";
/// Network of services that name none.
const DEFAULT: &str = "default";
/// Parts of a stack file that have definitions by name.
const DEFINITIONS: [&str; 5] = ["services", "networks", "volumes", "configs", "secrets"];

/// Reads files that a stack file names, relative to its directory.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> io::Result<Vec<u8>>;
/// Looks up an environment variable.
pub type Variable<'a> = &'a dyn Fn(&str) -> Option<String>;

/// A stack without a name. The values are requests to the API.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Stack {
    /// Specifications by the services' short names.
    pub services: BTreeMap<String, Value>,
    /// By name. Networks, configs and secrets that exist outside the stack are not in these.
    pub networks: BTreeMap<String, Value>,
    /// With their contents.
    pub configs: BTreeMap<String, Value>,
    /// Without their contents.
    pub secrets: BTreeMap<String, Value>,
    /// Sources of the secrets' contents, by the secrets' short names. Bundles do not have them.
    #[serde(skip)]
    pub secret_sources: BTreeMap<String, SecretSource>,
    /// How the source of each bind mount was written, by its absolute path.
    #[serde(skip)]
    pub bind_sources: BTreeMap<String, BindSource>,
    /// The entries of the file's `volumes`.
    #[serde(skip)]
    pub volumes: BTreeMap<String, DeclaredVolume>,
    /// The TCP ports of each service's `expose`.
    #[serde(skip)]
    pub exposed: BTreeMap<String, BTreeSet<u16>>,
    /// Lines for the user about what differs from Compose.
    #[serde(skip)]
    pub warnings: Vec<String>,
    /// What each service's definition means to Compose.
    #[serde(skip)]
    pub intents: BTreeMap<String, Intent>,
    /// Options that have an effect here, and that Docker's client drops in silence.
    #[serde(skip)]
    pub dropped_by_docker: Vec<String>,
    /// The services' short names in the order of their deployment, with what each waits for.
    #[serde(skip)]
    pub order: Vec<(String, Vec<Need>)>,
}

/// Where a secret's content comes from.
#[derive(Clone, PartialEq, Debug)]
pub enum SecretSource {
    /// A path, relative to the stack file's directory.
    File(String),
    /// The name of a variable.
    Variable(String),
}

/// What a conversion has to tell.
#[derive(Default)]
struct Remarks {
    /// Keys without meaning in a cluster.
    ignored: Vec<String>,
    warnings: Vec<String>,
}

impl Remarks {
    /// Tells of a key whose protection or function is lost.
    fn lose(&mut self, key: &str, why: &str) {
        self.warnings.push(format!("{key} is not applied: {why}"));
    }
}

/// The text of a stack file, or of one with variables.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| io::Error::other("it is not in UTF-8: save it with that encoding"))
}

/// Converts a file that was [loaded](load), with the services that were [selected](select). Its paths
/// are relative to an absolute directory. Also returns the options that are ignored. `explicit`
/// has the variables without those of an `.env` that nobody has named.
pub fn convert(
    file: &Value,
    directory: &str,
    files: ReadFile<'_>,
    variable: Variable<'_>,
    explicit: Variable<'_>,
) -> Result<(Stack, Vec<String>), StackError> {
    let budget = size::Budget::default();
    let files = |path: &str| budget.file(files, path);
    let variable = |name: &str| budget.variable(variable, name);
    let explicit = |name: &str| budget.variable(explicit, name);
    let converted = convert_within(&budget, file, directory, &files, &variable, &explicit);
    budget.check().and(converted)
}

fn convert_within(
    budget: &size::Budget,
    file: &Value,
    directory: &str,
    files: ReadFile<'_>,
    variable: Variable<'_>,
    explicit: Variable<'_>,
) -> Result<(Stack, Vec<String>), StackError> {
    let (mut file, mut remarks) = (file.clone(), Remarks::default());
    name_built_images(&mut file, variable, &mut remarks);
    unused::remove(&mut file, &mut remarks).map_err(StackError::ComposeKey)?;
    modes::check(&mut file, &mut remarks);
    let file = &file;
    let services = file["services"].as_object().filter(|services| !services.is_empty());
    let services = services.ok_or(StackError::NoServices)?;
    let objects = Objects::new(file).map_err(StackError::Object)?;
    let mut stack = Stack::default();
    let mut all_needs = BTreeMap::new();
    for (name, definition) in services {
        let context =
            service::Context { name, objects: &objects, directory, files, variable, explicit };
        let wrong = |reason| StackError::Service { key: name.clone(), reason };
        let variables = context.environment(definition, &mut remarks.warnings).map_err(wrong)?;
        budget.spend(variables.compose.values().map(String::len).sum())?;
        let spec = context.spec(definition, &variables, &mut remarks).map_err(wrong)?;
        budget.spend(size::weight(&spec))?;
        stack.services.insert(name.clone(), spec);
        stack.intents.insert(name.clone(), Intent::of(definition, variables).map_err(wrong)?);
        let mounts = values::entries(definition, "volumes").map_err(wrong)?;
        bind_sources::add(mounts, |path| context.on_host(path), &mut stack.bind_sources);
        for key in ["tmpfs", "post_start", "pre_stop"] {
            if !definition[key].is_null() {
                stack.dropped_by_docker.push(format!("services.{name}.{key}"));
            }
        }
        let mut needs = order::needs(definition).map_err(wrong)?;
        needs.retain(|Need { service, is_required, .. }| {
            let key = format!("services.{name}.depends_on.{service}");
            // Files for Swarm also name services of other stacks.
            let is_known = services.contains_key(service);
            if !is_known && *is_required {
                remarks.ignored.push(format!("{key}, which is not a service of this stack"));
            }
            is_known
        });
        all_needs.insert(name.clone(), needs);
    }
    let project = variable(PROJECT_NAME).unwrap_or_default();
    shared_network::apply(services, &project, &mut stack, &mut all_needs, &mut remarks)?;
    order::add_implied(services, &mut all_needs, &mut remarks);
    stack.order = order::sorted(all_needs)?;
    one_host::apply(services, &mut stack, files, &mut remarks).map_err(StackError::ComposeKey)?;
    objects.requests(&mut stack, files, variable, &mut remarks).map_err(StackError::Object)?;
    addresses::apply(services, &mut stack, &mut remarks)
        .map_err(|error| StackError::ComposeKey(error.to_string()))?;
    stack.warnings = BTreeSet::from_iter(remarks.warnings).into_iter().collect();
    Ok((stack, remarks.ignored))
}

/// A service with `build` alone runs the image that `docker compose build` makes.
fn name_built_images(file: &mut Value, variable: Variable<'_>, remarks: &mut Remarks) {
    let services = file.get_mut("services").and_then(Value::as_object_mut).into_iter().flatten();
    for (name, service) in services.filter(|(_, s)| s["image"].is_null() && !s["build"].is_null()) {
        let Some(project) = variable(PROJECT_NAME) else { return };
        let image = format!("{project}-{name}").to_lowercase();
        let warning =
            format!("services.{name} has no image: it runs {image}, unless --build builds one");
        remarks.warnings.push(warning);
        service["image"] = image.into();
    }
}

/// Label of a stack's objects.
pub const NAMESPACE: &str = "com.docker.stack.namespace";
/// Label of a service with its image as the stack file names it. Docker's client compares it when it
/// deploys the stack again.
pub const IMAGE: &str = "com.docker.stack.image";

/// The request for an object without any options.
fn request(name: &str) -> Value {
    json!({ "Name": name })
}

#[cfg(test)]
mod tests;
