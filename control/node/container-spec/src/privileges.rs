//! Devices and privileges of a task's container.
use shoal_containers::{ContainerSpec, Device, DeviceRequest, Namespace};
use shoal_labels::{DEVICES, SHM_SIZE};
use shoal_model::Privileges;
use shoal_options::{parse_device, parse_size};

/// Gives a container what its task asks for, with the GPUs among `grants`. Whether the node allows it
/// is the caller's to check.
///
/// # Errors
/// Why a device or a size is not understood.
pub fn give_privileges(
    asked: &Privileges,
    grants: &[String],
    spec: &mut ContainerSpec,
) -> Result<(), String> {
    let namespace = |of_host| if of_host { Namespace::Host } else { Namespace::Own };
    (spec.pid, spec.ipc) = (namespace(asked.host_pid), namespace(asked.host_ipc));
    spec.privileged = asked.privileged;
    if let Some(size) = &asked.shm_size {
        let bytes = parse_size(size, 1024.0).and_then(|bytes| i64::try_from(bytes).ok());
        spec.shm_size = Some(
            bytes.ok_or(format!("invalid label {SHM_SIZE}={size}: expected a size such as 1g"))?,
        );
    }
    for device in asked.devices.iter().chain(asked.gpus_among(grants).into_iter().flatten()) {
        if device.starts_with('/') {
            let (host, container, access) =
                parse_device(device).map_err(|why| format!("invalid label {DEVICES}: {why}"))?;
            spec.devices.push(Device { host, container, access });
        } else {
            spec.device_requests.push(DeviceRequest::Named(device.clone()));
        }
    }
    Ok(())
}
