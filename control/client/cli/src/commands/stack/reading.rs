//! Reads the files of a stack from the disk, and tells what of them has no effect.

use super::{Output, variables::Variables};
use crate::{
    args::StackFiles,
    commands::{archive::with_tag, build::Secrets},
    error::{CliError, CliResult},
    paths,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use shoal_stackfile::{
    Build, DeclaredVolume, Need, PROJECT_NAME, SecretSource, Source, Stack, StackError, TypedStack,
    Variable, read_limited,
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    env,
    fs::File,
    io,
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

/// A key that more services have is reported once, with their number.
const MAX_LISTED: usize = 3;

/// What `compose` adds to the reading of a project.
pub(super) struct AsCompose<'a> {
    /// An absolute path, in place of the first file's directory.
    pub(super) directory: Option<String>,
    /// The profiles of these services are active too.
    pub(super) named: &'a [String],
}

/// Where `compose` takes a service's image from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ImagePolicy {
    /// From its registry, each time.
    Always,
    /// From the cluster, else from its registry, else from a build.
    Missing,
    /// From the cluster, else from a build.
    Never,
    /// From a build, each time.
    Build,
}

/// The merged files of a stack.
#[derive(Clone)]
pub(crate) struct Project {
    file: Value,
    /// That of the first file. Paths are relative to it.
    directory: String,
    variables: Variables,
    compose_name: String,
    /// Whether a command of `compose` has read it.
    is_for_compose: bool,
    output: Output,
    /// Services of other profiles.
    pub(super) left_out: Vec<String>,
    /// The profiles of each service that has some.
    pub(super) profiles: BTreeMap<String, Vec<String>>,
}

impl Project {
    pub(crate) fn read(
        args: &StackFiles,
        stack: Option<&str>,
        output: &Output,
    ) -> CliResult<Project> {
        Project::read_with(args, stack, None, output)
    }

    pub(super) fn read_with(
        args: &StackFiles,
        stack: Option<&str>,
        compose: Option<&AsCompose<'_>>,
        output: &Output,
    ) -> CliResult<Project> {
        let sources = args.compose_file.iter().map(|path| source(path));
        let sources: Vec<Source> = sources.collect::<CliResult<_>>()?;
        let first = sources.first().and_then(|first| Path::new(&first.path).parent());
        let directory = first.unwrap_or(Path::new("/")).to_string_lossy().into_owned();
        let directory = compose.and_then(|it| it.directory.clone()).unwrap_or(directory);
        let mut variables = Variables::read(&args.env_file, &directory, stack, output)?;
        if compose.is_some() && stack.is_some() {
            variables.compose_name = stack.map(str::to_owned);
        }
        // Compose does not know the stack's name.
        let of_compose = |name: &str| if name == PROJECT_NAME { None } else { variables.get(name) };
        let compose_name = match &variables.compose_name {
            Some(name) => name.clone(),
            None => shoal_stackfile::project_name(&sources, &directory, &of_compose)?,
        };
        variables.project = variables.get(PROJECT_NAME).or_else(|| Some(compose_name.clone()));
        let (variable, mut unset) = (|name: &str| variables.get(name), BTreeSet::new());
        let read = RefCell::new(Vec::from_iter(sources.iter().map(|source| source.path.clone())));
        let files = |path: &str| {
            read.borrow_mut().push(path.to_owned());
            content(&directory, path)
        };
        let file = shoal_stackfile::load(&sources, &directory, &files, &variable, &mut unset);
        let mut profiles = args.profile.clone();
        if profiles.is_empty() {
            let listed = variable("COMPOSE_PROFILES").unwrap_or_default();
            profiles.extend(listed.split(',').map(|profile| profile.trim().to_owned()));
        }
        if !unset.is_empty() {
            let unset = Vec::from_iter(unset).join(", ");
            output.warn(format!("variables that are not set, and so are empty: {unset}"));
        }
        let mut file = file?;
        // Compose's users expect that `-f` turns the override file off.
        let given = if compose.is_some() { &[][..] } else { &args.compose_file };
        for path in unread_overrides(given, &read.borrow()) {
            let path = path.to_string_lossy();
            let argument = shell_words::quote(&path);
            output.warn(format!("{path} is not applied: add `-c {argument}` to use it"));
        }
        for list in shoal_stackfile::drop_empty_entries(&mut file)? {
            output.warn_about(list, "an empty entry is ignored");
        }
        let of_services = shoal_stackfile::profiles(&file);
        let named = compose.iter().flat_map(|compose| compose.named);
        profiles.extend(named.filter_map(|name| of_services.get(name)).flatten().cloned());
        let left_out = shoal_stackfile::select(&mut file, &profiles)?;
        if !left_out.is_empty() && compose.is_none() {
            output.explain(format!(
                "Leaving out services that need --profile: {}",
                left_out.join(", ")
            ));
        }
        Ok(Project {
            file,
            directory,
            variables,
            compose_name,
            is_for_compose: compose.is_some(),
            output: output.clone(),
            left_out,
            profiles: of_services,
        })
    }

    fn converted(&self) -> Result<(Stack, Vec<String>), StackError> {
        let files = |name: &str| content(&self.directory, name);
        let variable = |name: &str| self.variables.get(name);
        let explicit = |name: &str| self.variables.explicit(name);
        shoal_stackfile::convert(&self.file, &self.directory, &files, &variable, &explicit)
    }

    /// The stack, without the contents of its secrets.
    pub(crate) fn stack(&self) -> CliResult<Stack> {
        let converted = self.converted();
        self.variables.tell(&self.output);
        let (stack, mut ignored) = converted?;
        ignored.retain(|path| !self.is_applied_by_compose(path));
        let dropped = &stack.dropped_by_docker;
        if !dropped.is_empty() {
            let remedy = match dropped.iter().any(|key| key.ends_with(".tmpfs")) {
                true => " Both clients read an entry of `volumes` with `type: tmpfs`.",
                false => "",
            };
            self.output.explain(format!(
                "`docker stack deploy` would ignore these options, and so replace their services' \
                 tasks: {}.{remedy}",
                listed(dropped, &stack)
            ));
        }
        if !ignored.is_empty() {
            self.output
                .explain(format!("Ignoring unsupported options: {}", listed(&ignored, &stack)));
        }
        stack.warnings.iter().for_each(|warning| self.output.warn(warning));
        Ok(stack)
    }

    /// Whether a path such as `services.web.build` is a key by which `compose` chooses an image.
    fn is_applied_by_compose(&self, path: &str) -> bool {
        match path.strip_prefix("services.").and_then(|rest| rest.rsplit_once('.')) {
            Some((_, "build")) => self.is_for_compose,
            Some((service, "pull_policy")) => {
                self.is_for_compose && self.pull_policy(service).is_some()
            }
            _ => false,
        }
    }

    /// `None` without the key, and for the periodic policies, which are not applied.
    pub(super) fn pull_policy(&self, service: &str) -> Option<ImagePolicy> {
        match self.definition(service)["pull_policy"].as_str()? {
            "always" => Some(ImagePolicy::Always),
            "missing" | "if_not_present" => Some(ImagePolicy::Missing),
            "never" => Some(ImagePolicy::Never),
            "build" => Some(ImagePolicy::Build),
            _ => None,
        }
    }

    /// The stack to deploy, with the contents of its secrets.
    pub(super) fn typed(&self, name: &str) -> CliResult<TypedStack> {
        let mut stack = self.stack()?;
        let sources = std::mem::take(&mut stack.secret_sources);
        let mut stack = stack.typed(name)?;
        stack.compose_name.clone_from(&self.compose_name);
        stack.left_out.clone_from(&self.left_out);
        for (key, secret) in &mut stack.secrets {
            let source = sources.get(key).ok_or_else(|| "it has no file".to_owned());
            let content = source.and_then(|source| self.secret(source));
            let content = content.map_err(|error| CliError::io(format!("secrets.{key}"), error))?;
            secret.data = Some(BASE64_STANDARD.encode(content));
        }
        self.variables.tell(&self.output);
        Ok(stack)
    }

    fn secret(&self, source: &SecretSource) -> Result<Zeroizing<Vec<u8>>, String> {
        secret_content(&self.directory, source, &|name| self.variables.get(name))
    }

    pub(super) fn directory(&self) -> &Path {
        Path::new(&self.directory)
    }

    /// The name by which Compose calls the project.
    pub(super) fn name(&self) -> String {
        self.variables.get(PROJECT_NAME).unwrap_or_default()
    }

    pub(super) fn services(&self) -> Vec<String> {
        self.file["services"].as_object().into_iter().flatten().map(|it| it.0.clone()).collect()
    }

    /// A service's `image`, with a tag.
    pub(super) fn image(&self, service: &str) -> Option<String> {
        self.file["services"][service]["image"].as_str().map(with_tag)
    }

    /// The name under which Compose builds or pulls a service's image.
    pub(super) fn local_image(&self, service: &str) -> String {
        let built = || with_tag(&format!("{}-{service}", self.name()).to_lowercase());
        self.image(service).unwrap_or_else(built)
    }

    /// Whether the files have this service, in any profile.
    pub(super) fn has(&self, service: &str) -> bool {
        !self.definition(service).is_null() || self.left_out.iter().any(|key| key == service)
    }

    /// Null unless the service is in the active profiles.
    pub(super) fn definition(&self, service: &str) -> &Value {
        &self.file["services"][service]
    }

    /// Changes a service as an override file would.
    pub(super) fn edit(&mut self, service: &str, edit: Value) {
        shoal_stackfile::merge_definition(&mut self.file["services"][service], edit);
    }

    /// Lets a mount name one of the cluster's volumes, unless the file has that key.
    pub(super) fn admit_volume(&mut self, name: &str) {
        let declared = &mut self.file["volumes"];
        if declared.get(name).is_none() && (declared.is_null() || declared.is_object()) {
            declared[name] = json!({ "external": true });
        }
    }

    pub(super) fn remove_key(&mut self, service: &str, key: &str) {
        self.file["services"][service].as_object_mut().and_then(|keys| keys.remove(key));
    }

    /// The entries of `volumes`, with the names that they have in this stack.
    pub(super) fn declared_volumes(
        &self,
        stack: &str,
    ) -> CliResult<BTreeMap<String, DeclaredVolume>> {
        Ok(self.converted()?.0.typed(stack)?.volumes)
    }

    /// The services in the order of their deployment, with what each waits for.
    pub(super) fn needs(&self) -> CliResult<Vec<(String, Vec<Need>)>> {
        Ok(self.converted()?.0.order)
    }

    pub(super) fn with_build(&self) -> BTreeMap<String, Option<String>> {
        shoal_stackfile::with_build(&self.file)
    }

    /// The services in the order of their deployment. It fails as [`Project::stack`] would, and prints
    /// nothing, so that a mistake in the file shows before a long build.
    pub(super) fn order(&self) -> CliResult<Vec<String>> {
        Ok(self.needs()?.into_iter().map(|(service, _)| service).collect())
    }

    /// A service's build, with the contents of its secrets.
    pub(super) fn build(&self, service: &str) -> CliResult<(Build, Secrets)> {
        let build =
            shoal_stackfile::build_of(&self.file, service, &|name| self.variables.get(name))?;
        let secrets =
            build.secrets.iter().map(|(id, source)| Ok((id.clone(), self.secret(source)?)));
        let secrets = secrets.collect::<Result<_, String>>();
        Ok((
            build,
            secrets.map_err(|e| CliError::io(format!("services.{service}.build.secrets"), e))?,
        ))
    }

    pub(super) fn set_images(&mut self, images: &BTreeMap<String, String>) {
        shoal_stackfile::set_images(&mut self.file, images);
    }

    /// The merged file as YAML, if it is a valid stack.
    pub(super) fn into_yaml(self) -> CliResult<String> {
        self.stack()?;
        Ok(shoal_stackfile::print(self.file, &self.directory)?)
    }

    /// The same for `compose`, which always builds missing images and so never ignores `build`.
    pub(super) fn into_yaml_with_builds(self) -> CliResult<String> {
        let built = self.with_build().into_keys();
        let images = built.map(|service| (service.clone(), self.local_image(&service))).collect();
        let mut deployed = self.clone();
        deployed.set_images(&images);
        deployed.stack()?;
        Ok(shoal_stackfile::print(self.file, &self.directory)?)
    }
}

/// Joins paths such as `services.web.platform`. A very long line would be cut, and hide rare keys.
fn listed(paths: &[String], stack: &Stack) -> String {
    let mut by_key: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for path in paths {
        let key = path.strip_prefix("services.").and_then(|rest| {
            // A service's name may have dots.
            let mut dots = rest.rmatch_indices('.').map(|(dot, _)| dot);
            dots.find(|dot| stack.services.contains_key(&rest[..*dot])).map(|dot| &rest[dot + 1..])
        });
        by_key.entry(key.unwrap_or(path)).or_default().push(path);
    }
    let parts = by_key.into_iter().map(|(key, paths)| match paths.len() {
        0..=MAX_LISTED => paths.join(", "),
        count => format!("{key} ({count} times)"),
    });
    Vec::from_iter(parts).join(", ")
}

/// The override files beside the `given` files that were not `read`. Compose applies one unless it
/// is given files. Shoal does not, since they often have settings for development.
fn unread_overrides(given: &[PathBuf], read: &[String]) -> BTreeSet<PathBuf> {
    let read = read.iter().filter_map(|path| Path::new(path).canonicalize().ok());
    let read = BTreeSet::from_iter(read);
    let mut unread = BTreeSet::new();
    for file in given.iter().filter(|file| file.is_file()) {
        for stem in ["compose", "docker-compose"] {
            for extension in ["yml", "yaml"] {
                let path = file.with_file_name(format!("{stem}.override.{extension}"));
                if path.canonicalize().is_ok_and(|path| !read.contains(&path)) {
                    unread.insert(path);
                }
            }
        }
    }
    unread
}

/// The content of a secret whose file is relative to a directory.
pub(crate) fn secret_content(
    directory: &str,
    source: &SecretSource,
    variable: Variable<'_>,
) -> Result<Zeroizing<Vec<u8>>, String> {
    let content = match source {
        SecretSource::File(file) => content(directory, file).map_err(|e| format!("{file}: {e}")),
        SecretSource::Variable(from) => variable(from)
            .map(String::into_bytes)
            .ok_or_else(|| format!("the variable {from} is not set")),
    };
    content.map(Zeroizing::new)
}

/// Reads a file that a stack file names.
fn content(directory: &str, name: &str) -> io::Result<Vec<u8>> {
    match name.strip_prefix("~/").zip(env::var_os("HOME")) {
        Some((rest, home)) => read_limited(File::open(Path::new(&home).join(rest))?),
        None => read_limited(File::open(Path::new(directory).join(name))?),
    }
}

/// Reads a file, or standard input for `-`.
pub(super) fn read_argument(path: &Path) -> io::Result<Vec<u8>> {
    if path == Path::new("-") { read_limited(io::stdin()) } else { read_limited(File::open(path)?) }
}

fn source(path: &Path) -> CliResult<Source> {
    let failed = |e| CliError::io(format!("read {}", path.display()), e);
    let text = read_argument(path).and_then(shoal_stackfile::decode);
    let absolute = paths::absolute(&path.to_string_lossy()).map_err(failed)?;
    Ok(Source { path: absolute, text: text.map_err(failed)? })
}
