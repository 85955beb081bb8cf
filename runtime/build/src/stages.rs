//! Builds the stages of a Dockerfile, each by a run of Buildah.
//!
//! A later stage names an earlier one by the id of its image. That id is part of a step's text, so
//! the cache has no result for a step whose mounted stage has changed.

use crate::{
    buildah::{self, Buildah},
    cache,
    container::Adjuster,
    context::{Context, FILES},
    dockerfile::{Action, BaseSettings, Inherited, MountKind, Source, Stage},
    error::{BuildError, IoContext},
    follow::{follow, say},
    interposer::Interposer,
    job::Build,
    output::{Alias, Output},
    places::{Places, remove},
    recipe::{PREPARED, Recipe},
    results::Outcome,
    sandbox::{Network, Sandbox},
    secrets::SecretFiles,
};
use rustix::process::{Resource, getrlimit};
use shoal_containers::app_armor_profile;
use shoal_images::{Cancel, in_own_thread};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};
use tokio::process::Command;

/// Flags of every build.
const FLAGS: [&str; 8] = [
    "--layers",
    "--force-rm",
    "--format=docker",
    "--pull=never",
    "--http-proxy=false",
    "--identity-label=false",
    "--iidfile=id",
    // The client has applied .dockerignore.
    "--ignorefile=/dev/null",
];

pub(crate) struct Stages<'a> {
    pub(crate) places: &'a Places,
    pub(crate) build: &'a Build,
    pub(crate) buildah: &'a Buildah<'a>,
    pub(crate) cancel: &'a Cancel,
    /// Whether steps see the host's cgroups.
    pub(crate) host_cgroupns: bool,
    pub(crate) secrets: SecretFiles,
    /// The build's directory on the tmpfs.
    pub(crate) in_memory: PathBuf,
    /// Ids of the Dockerfile's bases in Buildah's store.
    pub(crate) bases: &'a [String],
    /// By the numbers of their stages.
    pub(crate) built: BTreeMap<usize, Built>,
    /// Ids of the cache's images that the build has needed so far.
    pub(crate) used: &'a mut Vec<String>,
    /// The output so far, had all steps come from the cache.
    pub(crate) cached_output: Vec<String>,
    /// Whether a step may read something besides the contexts and the bases, which Buildah must check.
    pub(crate) has_other_inputs: bool,
}

/// The result of a stage.
pub(crate) struct Built {
    pub(crate) id: String,
    pub(crate) inherited: Inherited,
}

#[derive(serde::Deserialize)]
struct Configuration {
    config: Option<BaseSettings>,
}

impl Stages<'_> {
    pub(crate) async fn build_all(&mut self) -> Result<Outcome, BuildError> {
        for (number, stage) in &self.build.context.dockerfile.stages {
            let built = self.build_stage(stage).await?;
            tracing::debug!(stage = number, image = built.id, "a stage is built");
            self.built.insert(*number, built);
        }
        let (_, target) = self.built.pop_last().expect("the target is always needed");
        let cached_output = std::mem::take(&mut self.cached_output);
        Ok(Outcome { target, used: self.used.clone(), cached_output })
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.build.context.directory.path
    }

    /// Buildah's name for a source's image.
    pub(crate) fn image(&self, source: Source) -> &str {
        match source {
            Source::Base(index) => &self.bases[index],
            Source::Stage(number) => &self.built[&number].id,
            Source::Scratch | Source::Context | Source::Directory(_) => "scratch",
        }
    }

    async fn build_stage(&mut self, stage: &Stage) -> Result<Built, BuildError> {
        let dockerfile = &self.build.context.dockerfile;
        let base = self.settings(stage.base)?;
        self.has_other_inputs |= base.on_build.iter().flatten().next().is_some();
        let parent = match stage.base {
            Source::Stage(number) => Some(self.built[&number].inherited.clone()),
            _ => None,
        };
        let translation =
            dockerfile.translate(stage, &base, parent).map_err(BuildError::Invalid)?;
        let inherited = translation.inherited;
        let flags = inherited.platform_flags().collect();
        let mut recipe = Recipe { flags, shell: base.shell.clone(), ..Recipe::default() };
        recipe.flags.extend(self.trigger_flags(&base));
        if dockerfile.stages.len() > 1 {
            recipe.prefix = format!("[{}/{}] ", self.built.len() + 1, dockerfile.stages.len());
        }
        recipe.lines.push(format!("# escape={}\n", dockerfile.escape));
        let platform = stage.platform.as_ref().map(|it| format!("--platform={it} "));
        let image = self.image(stage.base);
        recipe.push(format!("FROM {}{image}", platform.unwrap_or_default()), &stage.from.line);
        // Buildah 1.28 prints the line without its flag.
        let shown = stage.from.line.clone();
        recipe.aliases.push(Alias { internal: format!("FROM {image}"), shown });
        for step in translation.steps {
            self.request_secrets(&step.action).await?;
            recipe.add(step, self).await?;
        }
        let id = self.run_buildah(recipe).await?;
        let prepared = self.directory().join(PREPARED);
        in_own_thread(move || remove(&prepared)).await?;
        Ok(Built { id, inherited })
    }

    async fn request_secrets(&mut self, action: &Action) -> Result<(), BuildError> {
        let Action::Run(run) = action else { return Ok(()) };
        for mount in &run.mounts {
            if let MountKind::Secret { id, .. } = &mount.kind {
                self.secrets.request(id).await?;
            }
        }
        Ok(())
    }

    fn settings(&self, base: Source) -> Result<BaseSettings, BuildError> {
        if !matches!(base, Source::Base(_) | Source::Stage(_)) {
            return Ok(BaseSettings::default());
        }
        let json = cache::configuration(self.places, self.image(base))?;
        let read = serde_json::from_slice::<Configuration>(&json);
        Ok(read.at("read", Path::new("a base's configuration"))?.config.unwrap_or_default())
    }

    /// Buildah runs a base's `ONBUILD` instructions as they are written.
    fn trigger_flags(&self, base: &BaseSettings) -> Vec<String> {
        let has = |text| base.on_build.iter().flatten().any(|trigger| trigger.contains(text));
        // Their mounts have no digest, so the cache might have a result of older files.
        let mut flags = Vec::from_iter(has("--mount").then(|| "--no-cache".to_owned()));
        for (number, built) in &self.built {
            let name = &self.build.context.dockerfile.stages[number].name;
            if has("from=") && !name.is_empty() {
                flags.push(format!("--build-context={name}=docker-image://{}", built.id));
            }
        }
        flags
    }

    /// Returns the id of the image in Buildah's store.
    pub(crate) async fn run_buildah(&mut self, recipe: Recipe) -> Result<String, BuildError> {
        let Build { context, output: client, .. } = self.build;
        let directory = &context.directory.path;
        self.has_other_inputs |= recipe.may_download();
        self.cached_output.extend(recipe.cached_output());
        let file = directory.join("Dockerfile");
        fs::write(&file, recipe.lines.join("\n") + "\n").at("write", &file)?;
        let mut command = self.command().await?;
        command.arg("--file").arg(file).args(recipe.flags);
        let mut interposer = None;
        // A base's ONBUILD may run a command, too.
        match buildah::runtime() {
            Ok(runtime) if recipe.adjusted.is_empty() => {
                command.arg("--runtime").arg(runtime);
            }
            Ok(runtime) => {
                let new = Interposer::new(&self.in_memory.join("interposer"), &runtime)?;
                command.arg("--runtime").arg(&interposer.insert(new).script);
            }
            Err(missing) if context.dockerfile.runs() => return Err(missing),
            Err(_) => {}
        }
        command.arg(FILES);
        let adjuster = Adjuster {
            steps: recipe.adjusted,
            directory: directory.clone(),
            in_memory: self.in_memory.clone(),
            locks: self.places.run.clone(),
            cancel: self.cancel.clone(),
        };
        let mut output = Output::new(recipe.prefix, recipe.aliases, recipe.shell);
        let ended = tokio::select! {
            ended = follow(command, &mut output, client) => ended.at("run", Path::new("buildah")),
            Some(error) = async { interposer?.serve(adjuster).await.err() } => Err(error),
        };
        self.used.append(&mut output.cached);
        let status = ended?;
        let (rest, error) = output.finish(!status.success());
        say(client, rest).await;
        if !status.success() {
            let unexplained = || BuildError::Failed(format!("Buildah has failed ({status})"));
            return Err(error.unwrap_or_else(unexplained));
        }
        let id =
            fs::read_to_string(directory.join("id")).at("read the image's id in", directory)?;
        let id = id.trim().trim_start_matches("sha256:");
        self.used.push(id.to_owned());
        Ok(id.to_owned())
    }

    /// `buildah build` with the flags that all stages share.
    async fn command(&self) -> Result<Command, BuildError> {
        let Build { context, network, .. } = self.build;
        let mut command = self.buildah.command("build", sandbox(network, &self.in_memory)?)?;
        command.args(FLAGS).args(self.secrets.flags());
        command.args(own_ulimits(context)).args(context.options.flags());
        // Buildah's own network is the build's, so that it need not make one with firewall rules.
        command.arg(if network.namespace.is_some() { "--network=host" } else { "--network=none" });
        command.arg(format!("--cgroup-parent={}/{}/steps", self.places.cgroup, context.id()));
        command.arg(if self.host_cgroupns { "--cgroupns=host" } else { "--cgroupns=private" });
        let id = context.id().to_owned();
        let profile = in_own_thread(move || Ok::<_, BuildError>(app_armor_profile(&id))).await?;
        command.args(security_flags(profile));
        command.arg(format!("--runtime-flag=root={}/runtime", self.in_memory.display()));
        Ok(command)
    }
}

/// Confines steps like containers. By default Buildah applies no AppArmor profile, but an SELinux
/// label with which a step cannot read its own files in the data root.
fn security_flags(app_armor: Option<&str>) -> Vec<String> {
    let mut flags = vec!["--security-opt=label=disable".to_owned()];
    flags.extend(app_armor.map(|name| format!("--security-opt=apparmor={name}")));
    flags
}

/// Buildah gives steps the `hosts` and `resolv.conf` that it sees itself.
fn sandbox(network: &Network, directory: &Path) -> Result<Sandbox, BuildError> {
    let mut sandbox = Sandbox { namespace: network.namespace.clone(), ..Sandbox::default() };
    for (name, text, target) in [
        ("hosts", &network.hosts, c"/etc/hosts"),
        ("resolv.conf", &network.resolv_conf, c"/etc/resolv.conf"),
    ] {
        fs::write(directory.join(name), text).at("write to", directory)?;
        sandbox.files.push((directory.join(name), target));
    }
    Ok(sandbox)
}

/// The daemon's limits where the client sets none. Buildah's defaults may be higher than the host allows.
fn own_ulimits(context: &Context) -> impl Iterator<Item = String> {
    let is_given = |name| context.options.limits.ulimits.iter().any(|limit| limit.name == name);
    // Some versions lower their own limit of processes to this, and cannot raise it for a step.
    let pids = fs::read_to_string("/proc/sys/kernel/pid_max").ok();
    let pids = pids.and_then(|text| text.trim().parse().ok());
    let processes = getrlimit(Resource::Nproc).maximum.into_iter().chain(pids).min();
    let limits = [("nofile", getrlimit(Resource::Nofile).maximum), ("nproc", processes)];
    let limits = limits.into_iter().filter(move |(name, _)| !is_given(*name));
    limits.filter_map(|(name, most)| most.map(|most| format!("--ulimit={name}={most}:{most}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_get_no_selinux_label_with_or_without_app_armor() {
        let no_label = "--security-opt=label=disable";
        assert_eq!(security_flags(None), [no_label]);
        assert_eq!(security_flags(Some("own")), [no_label, "--security-opt=apparmor=own"]);
    }
}
