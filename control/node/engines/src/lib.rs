//! Lists a host's standalone containers and volumes, under Shoal and under Docker, for deployments
//! and for the node's health. It changes nothing, and every function blocks.
//!
//! Docker is read from its files. They are also there while its daemon is stopped or hangs, and a
//! request to its socket could make systemd start the daemon with all its containers.
#![forbid(unsafe_code)]

mod compose;
mod docker;
mod installation;
mod own;
#[cfg(test)]
mod tests;
mod writers;

pub use compose::PROJECT_LABEL;
pub use installation::{Docker, ReadError};
pub use writers::second_writers;

use shoal_containers::Runtime;
use shoal_model::engines::{DockerState, EngineReport};
use std::path::Path;

/// What this host has, without the takeovers.
pub fn report(runtime: &Runtime) -> EngineReport {
    let mut report = docker_report(Path::new("/"));
    let containers = own::containers(runtime, &runtime.list());
    report.volumes.extend(own::volumes(runtime, &containers));
    report.containers.extend(containers);
    report
}

fn docker_report(root: &Path) -> EngineReport {
    let mut report = EngineReport::default();
    let Some(docker) = Docker::find_below(root).transpose() else { return report };
    let state = docker.and_then(|docker| {
        docker
            .add_volumes(&mut report.volumes)
            .and(docker.add_containers(&mut report.containers))
            .and(docker.add_images(&mut report.images))
            .and(docker.add_projects(&mut report.projects))?;
        Ok(if docker.socket.is_some() { DockerState::Running } else { DockerState::Stopped })
    });
    report.docker = state.unwrap_or_else(|error| DockerState::Unreadable(error.to_string()));
    report
}

fn is_empty(directory: &Path) -> bool {
    directory.read_dir().is_ok_and(|mut entries| entries.next().is_none())
}
