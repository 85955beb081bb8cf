//! Opens the node's images, containers and builds.
use super::Claim;
use crate::{arguments::DaemonArguments, limits};
use anyhow::Result;
use shoal_api::Authorization;
use shoal_build::{Builder, BuilderConfig};
use shoal_containers::{Runtime, RuntimeConfig};
use shoal_images::{ImageStore, Recovery};
use shoal_registry::Puller;
use shoal_volumes::PluginDirectories;
use std::sync::Arc;

/// The parts of the daemon that need neither a network nor a cluster.
pub(super) struct Engine {
    pub(super) builder: Arc<Builder>,
    pub(super) runtime: Runtime,
    pub(super) authorization: Authorization,
    pub(super) puller: Arc<Puller>,
    pub(super) images: Arc<ImageStore>,
}

impl Engine {
    pub(super) async fn open(
        arguments: &DaemonArguments,
        claim: &Claim,
        plugins: &PluginDirectories,
    ) -> Result<Engine> {
        let images = open_images(arguments)?;
        let registries = arguments.registries.clone().config();
        shoal_manager::use_proxies_of(&registries);
        let puller = Arc::new(Puller::new(registries, Arc::clone(&images)));
        let runtime = runtime_config(arguments, claim, plugins)?;
        let authorization =
            Authorization::new(plugins.clone(), arguments.authorization_plugins.clone());
        let runtime = Runtime::open(runtime, Arc::clone(&images)).await?;
        let builds = BuilderConfig {
            data: arguments.data_root.join("build"),
            run: arguments.exec_root.join("build"),
            cgroup_parent: arguments.cgroup_parent.clone(),
            cache_size: arguments.image_gc.build_cache_max_size,
            host_cgroupns: runtime.defaults().host_cgroupns,
        };
        let builder = Builder::open(builds, Arc::clone(&images)).await;
        Ok(Engine { builder, runtime, authorization, puller, images })
    }
}

fn open_images(arguments: &DaemonArguments) -> Result<Arc<ImageStore>> {
    let images = arguments.data_root.join("images");
    let images = tokio::task::block_in_place(|| ImageStore::open(&images))?;
    if let Some(recovery) = images.recovery() {
        let found = match recovery {
            Recovery::Complete => "found again by their files",
            Recovery::WithoutNames => "found again by their files, but not their names",
        };
        tracing::error!("the index of images was lost or damaged: the images were {found}");
    }
    Ok(Arc::new(images))
}

fn runtime_config(
    arguments: &DaemonArguments,
    claim: &Claim,
    plugins: &PluginDirectories,
) -> Result<RuntimeConfig> {
    let open_files = limits::allow_files();
    let mut runtime = RuntimeConfig::new(
        arguments.data_root.join("containers"),
        arguments.exec_root.join("containers"),
        arguments.cgroup_parent.clone(),
    );
    runtime.open_files = open_files;
    runtime.kept_logs = Some(arguments.kept_logs.into());
    runtime.cdi_directories = arguments.cdi_directories();
    runtime.defaults = arguments.containers.defaults()?;
    if claim.rotates_logs {
        runtime.defaults.log = runtime.defaults.log.with_rotation();
    }
    runtime.defaults.allowed_to_tasks = arguments.allow_tasks.clone();
    runtime.volumes.plugins = plugins.clone();
    Ok(runtime)
}
