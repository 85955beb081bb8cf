//! The last privileges of a container's process: its seccomp filter and its capabilities.
//!
//! libcontainer gets no filter. It would translate the filter again for each process, and it
//! ignores the filter of an exec. Instead, the process starts with the additional capabilities that
//! the executor needs for its last steps. It loads the filter and then drops these capabilities.

use std::collections::HashSet;
use std::error::Error;
use std::fs;
use std::io;
use std::path::Path;

use libcontainer::capabilities::drop_privileges;
use libcontainer::oci_spec::runtime::LinuxCapabilities;
use libcontainer::syscall::syscall::create_syscall;
use serde_json::{Value, json};

use super::load_filter::load_filter;
use crate::disk::read_json;
use crate::privileges::UNFILTERED;
use crate::seccomp::program;

/// Capabilities for loading a filter, dropping capabilities, and giving the user the terminal.
const NEEDED: [&str; 3] = ["CAP_SYS_ADMIN", "CAP_SETPCAP", "CAP_CHOWN"];

/// Filter and capabilities that the executor applies.
#[derive(Clone)]
pub(super) struct FinalPrivileges {
    filter: Option<Vec<u8>>,
    capabilities: LinuxCapabilities,
}

impl FinalPrivileges {
    /// Takes the privileges of an OCI `process`, and gives it the additional capabilities. The
    /// current directory is the bundle.
    pub(super) fn take(process: &mut Value) -> Result<FinalPrivileges, Box<dyn Error>> {
        let capabilities = serde_json::from_value(process["capabilities"].clone())?;
        let unfiltered = process.as_object_mut().and_then(|process| process.remove(UNFILTERED));
        let filter = if unfiltered.is_some() { None } else { filter()? };
        for set in ["bounding", "effective", "permitted"] {
            let has = process["capabilities"][set].as_array().cloned().unwrap_or_default();
            let has: HashSet<&str> = has.iter().filter_map(Value::as_str).chain(NEEDED).collect();
            process["capabilities"][set] = json!(has);
        }
        Ok(FinalPrivileges { filter, capabilities })
    }

    /// Loads the filter and drops the additional capabilities. An error has the reason.
    pub(super) fn apply(&self) -> Result<(), String> {
        if let Some(program) = &self.filter {
            load_filter(program).map_err(|e| format!("cannot load the seccomp filter: {e}"))?;
        }
        drop_privileges(&self.capabilities, &*create_syscall()).map_err(|e| e.to_string())
    }
}

fn filter() -> Result<Option<Vec<u8>>, Box<dyn Error>> {
    match fs::read(program::FILE) {
        Ok(program) => return Ok(Some(program)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        Err(e) => return Err(format!("read {}: {e}", program::FILE).into()),
    }
    let container: Value = read_json(Path::new("config.json"))?.ok_or("config.json is missing")?;
    if !container["linux"]["seccomp"].is_null() {
        return Err("the container was started by an earlier version: restart it".into());
    }
    Ok(None)
}
