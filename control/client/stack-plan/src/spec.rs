//! Access to the parts of a specification, all of which are optional in Docker's types.
use shoal_labels::{CONTAINER_FILES, CRONJOB_ENABLE, ContainerFiles, SCHEDULE};
use shoal_model::{
    KeptFiles,
    docker::{Mount, Platform, ServiceSpec, TaskSpecContainerSpec},
};

/// The parts of a service's specification that deployments work with.
pub trait Spec {
    /// The service's full name.
    fn name(&self) -> &str;
    /// A label of the service.
    fn label(&self, name: &str) -> Option<&str>;
    /// Sets a label of the service, which replaces no task.
    fn set_label(&mut self, name: &str, value: &str);
    /// The settings of its containers.
    fn container(&self) -> Option<&TaskSpecContainerSpec>;
    /// The same, for a change.
    fn container_mut(&mut self) -> &mut TaskSpecContainerSpec;
    /// The platforms that its image supports.
    fn platforms(&self) -> Option<&Vec<Platform>>;
    /// Limits its tasks to nodes of these platforms.
    fn set_platforms(&mut self, platforms: Vec<Platform>);
    /// The counter whose change replaces all tasks.
    fn force_update(&self) -> u64;
    /// Sets that counter.
    fn set_force_update(&mut self, count: u64);

    /// The name of its image.
    fn image(&self) -> &str {
        self.container().and_then(|container| container.image.as_deref()).unwrap_or_default()
    }

    /// Its variables, as `NAME=VALUE`.
    fn variables(&self) -> &[String] {
        self.container().and_then(|container| container.env.as_deref()).unwrap_or_default()
    }

    /// Its mounts.
    fn mounts(&self) -> &[Mount] {
        self.container().and_then(|container| container.mounts.as_deref()).unwrap_or_default()
    }

    /// What a restart adds to that counter, so that tasks which keep their files do so.
    fn restart_step(&self) -> u64 {
        let files = self.label(CONTAINER_FILES).map(ContainerFiles::parse);
        if files == Some(Ok(ContainerFiles::Keep)) { KeptFiles::RESTART } else { 1 }
    }

    /// Whether it runs on a schedule.
    fn is_scheduled(&self) -> bool {
        self.label(SCHEDULE).is_some_and(|schedule| !schedule.trim().is_empty())
            || self.label(CRONJOB_ENABLE).is_some_and(shoal_labels::is_cronjob_flag_on)
    }
}

impl Spec for ServiceSpec {
    fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    fn label(&self, name: &str) -> Option<&str> {
        self.labels.as_ref()?.get(name).map(String::as_str)
    }

    fn set_label(&mut self, name: &str, value: &str) {
        self.labels.get_or_insert_default().insert(name.to_owned(), value.to_owned());
    }

    fn container(&self) -> Option<&TaskSpecContainerSpec> {
        self.task_template.as_ref()?.container_spec.as_ref()
    }

    fn container_mut(&mut self) -> &mut TaskSpecContainerSpec {
        self.task_template.get_or_insert_default().container_spec.get_or_insert_default()
    }

    fn platforms(&self) -> Option<&Vec<Platform>> {
        self.task_template.as_ref()?.placement.as_ref()?.platforms.as_ref()
    }

    fn set_platforms(&mut self, platforms: Vec<Platform>) {
        let template = self.task_template.get_or_insert_default();
        template.placement.get_or_insert_default().platforms = Some(platforms);
    }

    fn force_update(&self) -> u64 {
        self.task_template.as_ref().and_then(|template| template.force_update).unwrap_or(0)
    }

    fn set_force_update(&mut self, count: u64) {
        self.task_template.get_or_insert_default().force_update = Some(count);
    }
}
