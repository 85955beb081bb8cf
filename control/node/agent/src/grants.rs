//! The privileges and devices that this node has, and that its daemon allows to tasks. It blocks.
use fast_glob::glob_match;
use shoal_container_spec::give_privileges;
use shoal_containers::{ContainerSpec, Runtime};
use shoal_model::{Privileges, docker};
use std::{collections::BTreeSet, fs};

/// Most grants in a node's description.
const MAX_GRANTS: usize = 2_048;
/// Directories whose files come and go all the time, and are no devices of the host.
const NO_DEVICES: [&str; 4] = ["/dev/hugepages", "/dev/mqueue", "/dev/pts", "/dev/shm"];

/// The grants, in order.
pub(crate) fn grants(runtime: &Runtime) -> Vec<String> {
    let allowed = &runtime.defaults().allowed_to_tasks;
    let (patterns, mut all): (BTreeSet<String>, _) =
        allowed.iter().cloned().partition(|one| one.contains('/'));
    if !patterns.is_empty() {
        let is_allowed = |name: &str| patterns.iter().any(|pattern| glob_match(pattern, name));
        all.extend(runtime.cdi_devices().into_iter().filter(|name| is_allowed(name)));
        add_devices("/dev", &is_allowed, &mut all);
    }
    // Paths come first in the order, and are the ones to leave out.
    all.iter().skip(all.len().saturating_sub(MAX_GRANTS)).cloned().collect()
}

/// With a directory, all below it is allowed.
fn add_devices(directory: &str, is_allowed: &dyn Fn(&str) -> bool, all: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path().display().to_string();
        if NO_DEVICES.contains(&path.as_str()) {
            continue;
        }
        if is_allowed(&path) || all.contains(directory) {
            all.insert(path.clone());
        }
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            add_devices(&path, is_allowed, all);
        }
    }
}

/// Gives a container what its task asks for. The node decides that itself, whatever a manager says.
pub(crate) fn give(
    runtime: &Runtime,
    template: &docker::TaskSpec,
    spec: &mut ContainerSpec,
) -> Result<(), String> {
    let asked = Privileges::of(template)?;
    let grants = asked.missing(&[]).map(|_| grants(runtime)).unwrap_or_default();
    match asked.missing(&grants) {
        Some(need) => {
            Err(format!("this node lacks {need}, or its daemon lacks --allow-tasks {need}"))
        }
        None => give_privileges(&asked, &grants, spec),
    }
}
