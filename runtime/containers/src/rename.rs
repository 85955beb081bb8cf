//! Gives containers other names.

use shoal_common::boxed;
use std::sync::Arc;

use crate::error::RuntimeError;
use crate::runtime::{Container, Runtime, Shared, Stored, blocking, run_to_completion};
use crate::start::check_name;

impl Runtime {
    /// Renames a container. The old name is free when this returns. A running container keeps its
    /// host name, and the name in the entries of its log, until it is started again.
    #[boxed]
    pub async fn rename(&self, reference: &str, name: &str) -> Result<(), RuntimeError> {
        let (shared, container) = (Arc::clone(&self.shared), self.shared.find(reference)?);
        let name = name.strip_prefix('/').unwrap_or(name).to_owned();
        run_to_completion(async move {
            let _busy = container.busy.lock().await;
            let it = Arc::clone(&container);
            blocking(move || rename(&shared, &it, name)).await
        })
        .await
    }
}

fn rename(shared: &Shared, container: &Container, name: String) -> Result<(), RuntimeError> {
    container.check_kept()?;
    check_name(&name)?;
    let mut stored = Stored::clone(&container.stored());
    if stored.spec.name == name {
        let reason = "Renaming a container with the same name as its current name".to_owned();
        return Err(RuntimeError::Invalid { field: "name", reason });
    }
    // Both names are taken until the change is visible.
    let reserved = shared.table.reserve_name(container.id(), &name)?;
    let old = std::mem::replace(&mut stored.spec.name, name);
    container.replace(stored)?;
    drop(reserved);
    shared.events.publish(container, "rename", &[("oldName", format!("/{old}"))]);
    Ok(())
}
