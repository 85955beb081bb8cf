//! The labels by which a service's replicas follow its load.

/// The CPU use that each task is to have. Nodes measure the tasks of services with this label.
pub const SCALE_CPU_LABEL: &str = "shoal.scale.cpu";
