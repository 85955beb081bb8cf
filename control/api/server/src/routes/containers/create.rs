//! Creates containers.
use super::created;
use crate::{
    api_version::ApiVersion,
    context::ApiContext,
    error::{Answer, ApiError},
    params::{self, Params},
    routes::{labels, pitfalls},
};
use axum::{Extension, body::Body, extract::State};
use serde_json::{Value, json};
use shoal_common::spawn_blocking;
use shoal_labels::Place;
use shoal_model::docker::HostConfigCgroupnsModeEnum as CgroupMode;
use shoal_model::{borrowed_labels, docker, gojson::Parsed};
use shoal_registry::Platform;
use shoal_standalone::Created;

/// First API version with `platform`.
const HAS_PLATFORM: ApiVersion = ApiVersion(1, 41);
/// First API version with `CgroupnsMode`.
const HAS_CGROUPNS: ApiVersion = ApiVersion(1, 41);
/// First API version with `ConsoleSize` for Linux.
const HAS_CONSOLE_SIZE: ApiVersion = ApiVersion(1, 42);
/// First API version in which the IPC namespace of a container is private unless it is shareable.
const HAS_PRIVATE_IPC: ApiVersion = ApiVersion(1, 40);
/// First API version in which read-only binds include the mounts below them by default.
const HAS_RECURSIVE_READ_ONLY: ApiVersion = ApiVersion(1, 44);
/// First API version in which a container can be created with several networks, and each of them has
/// the field for the MAC address that the whole container had before.
const HAS_NETWORKS: ApiVersion = ApiVersion(1, 44);
/// That field of earlier versions.
const MAC_ADDRESS: &str = "MacAddress";

pub(super) async fn create(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
    body: Body,
) -> Answer {
    let body = params::bytes(body).await?;
    if body.is_empty() {
        return Err(ApiError::bad("invalid JSON: got EOF while reading request body"));
    }
    let Parsed { value: mut request, unknown } = params::read(&body).map_err(with_mount_error)?;
    if !has_config(&mut request) {
        return Err(ApiError::bad("config cannot be empty in order to create a container"));
    }
    let given: Value = serde_json::from_slice(&body).unwrap_or_default();
    let mut request = adapt(request, version)?;
    set_mac_address(&mut request, given[MAC_ADDRESS].as_str().unwrap_or_default(), version)?;
    if let Some(platform) = params.get("platform").filter(|_| version >= HAS_PLATFORM) {
        check_platform(&ctx, request.image.as_deref().unwrap_or_default(), platform).await?;
    }
    let is_known = |path: &String| path == MAC_ADDRESS || is_unset(&given, path);
    let unknown: Vec<String> = unknown.into_iter().filter(|path| !is_known(path)).collect();
    let mut warnings = params::warnings(&unknown, &[]);
    warnings.extend(labels::checked(
        Place::Container,
        &borrowed_labels(request.labels.as_ref()),
        &[],
    )?);
    let host = request.host_config.get_or_insert_default();
    warnings.extend(adapt_to_cgroups(host, version, crate::routes::system::has_cgroup_v2()));
    warnings.extend(pitfalls::of_container(host));
    crate::routes::volume_guards::check_mounts(&ctx, host).await?;
    let flat_read_only = version < HAS_RECURSIVE_READ_ONLY;
    let creation = ctx.containers.create_with(params.get("name"), request, flat_read_only);
    let Created { id, warnings: more } = creation.await?;
    warnings.extend(more);
    Ok(created(json!({ "Id": id, "Warnings": warnings })))
}

/// Adds Docker's words to the error for a mount of an unknown type.
fn with_mount_error(error: ApiError) -> ApiError {
    let of_mount = ["HostConfig.Mounts[", "].Type: unknown variant"];
    match of_mount.iter().all(|part| error.message.contains(part)) {
        true => ApiError::bad(format!("mount type unknown: {}", error.message)),
        false => error,
    }
}

/// Whether a request has more than `HostConfig` and `NetworkingConfig`.
fn has_config(request: &mut docker::ContainerCreateBody) -> bool {
    let others = (request.host_config.take(), request.networking_config.take());
    let given = *request != docker::ContainerCreateBody::default();
    (request.host_config, request.networking_config) = others;
    given
}

/// Applies Docker's rules for older clients.
fn adapt(
    mut request: docker::ContainerCreateBody,
    version: ApiVersion,
) -> Result<docker::ContainerCreateBody, ApiError> {
    if let Some(host) = &mut request.host_config {
        if version < HAS_CONSOLE_SIZE {
            host.console_size = None;
        }
        if version < HAS_PRIVATE_IPC && host.ipc_mode.as_ref().is_none_or(String::is_empty) {
            host.ipc_mode = Some("shareable".to_owned());
        }
        // 0 and −1 mean that there is no limit.
        host.pids_limit = host.pids_limit.filter(|limit| *limit > 0);
    }
    let networks = request.networking_config.as_ref().and_then(|n| n.endpoints_config.as_ref());
    if let Some(networks) = networks.filter(|n| n.len() > 1 && version < HAS_NETWORKS) {
        let mut names: Vec<&str> = networks.keys().map(String::as_str).collect();
        names.sort_unstable();
        return Err(ApiError::bad(format!(
            "Container cannot be created with multiple network endpoints: {}",
            names.join(", ")
        )));
    }
    Ok(request)
}

/// Applies Docker's rules for the host's version of cgroups. Returns a warning.
fn adapt_to_cgroups(
    host: &mut docker::HostConfig,
    version: ApiVersion,
    is_v2: bool,
) -> Option<String> {
    let is_open = matches!(host.cgroupns_mode, None | Some(CgroupMode::EMPTY));
    if !is_v2 && is_open && (host.privileged == Some(true) || version < HAS_CGROUPNS) {
        host.cgroupns_mode = Some(CgroupMode::HOST);
    }
    host.memory_swappiness.take_if(|value| is_v2 && (0..=100).contains(value))?;
    let warning = "Your kernel does not support memory swappiness capabilities or the cgroup is not \
                   mounted. Memory swappiness discarded.";
    Some(warning.to_owned())
}

/// Gives the container's network the MAC address that clients of earlier versions give the container.
/// What those have in the network's field is copied from an earlier container, and has no meaning.
fn set_mac_address(
    request: &mut docker::ContainerCreateBody,
    address: &str,
    version: ApiVersion,
) -> Result<(), ApiError> {
    let networks = request.networking_config.get_or_insert_default();
    let networks = networks.endpoints_config.get_or_insert_default();
    if version < HAS_NETWORKS {
        networks.values_mut().for_each(|network| network.mac_address = None);
    }
    if address.is_empty() {
        return Ok(());
    }
    let mode = request.host_config.as_ref().and_then(|host| host.network_mode.as_deref());
    let mode = mode.filter(|mode| !mode.is_empty()).unwrap_or("default");
    if ["host", "none"].contains(&mode) || mode.starts_with("container:") {
        return Err(ApiError::bad("conflicting options: mac-address and the network mode"));
    }
    if networks.is_empty() {
        networks.insert(mode.to_owned(), docker::EndpointSettings::default());
    }
    // All networks of a container share one interface.
    let given = |network: &docker::EndpointSettings| {
        network.mac_address.as_ref().is_some_and(|address| !address.is_empty())
    };
    if !networks.values().any(given)
        && let Some(network) = networks.values_mut().next()
    {
        network.mac_address = Some(address.to_owned());
    }
    Ok(())
}

/// Whether an unknown key has the value that Go writes for a missing one. Clients send such keys of
/// earlier versions (`KernelMemory`) without meaning anything by them.
fn is_unset(body: &Value, path: &str) -> bool {
    match body.pointer(&format!("/{}", path.replace('.', "/"))) {
        None => false,
        Some(Value::Null | Value::Bool(false)) => true,
        Some(Value::Number(number)) => number.as_f64() == Some(0.0),
        Some(Value::String(text)) => text.is_empty(),
        Some(Value::Array(items)) => items.is_empty(),
        Some(Value::Object(fields)) => fields.is_empty(),
        Some(Value::Bool(true)) => false,
    }
}

/// Fails if the image is stored for another platform. The client then pulls it, as if it were
/// missing. A missing image is reported at the creation.
async fn check_platform(ctx: &ApiContext, image: &str, platform: &str) -> Result<(), ApiError> {
    let wanted: Platform = platform.parse().map_err(ApiError::bad)?;
    let (images, name) = (ctx.images.clone(), image.to_owned());
    let found = spawn_blocking(move || images.resolve(&name)).await?;
    match found.map(|image| Platform::of_image(&image.config_json)) {
        Ok(stored) if !wanted.takes(&stored) => Err(ApiError::not_found(format!(
            "image with reference {image} was found but its platform ({stored}) does not match the specified platform ({wanted})"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_keys_with_a_value_are_worth_a_warning() {
        let body = json!({ "Runtime": null, "Colour": "red", "HostConfig": { "KernelMemory": 0 } });
        assert!(is_unset(&body, "Runtime") && is_unset(&body, "HostConfig.KernelMemory"));
        assert!(!is_unset(&body, "Colour") && !is_unset(&body, "Elsewhere"));
    }

    #[test]
    fn clients_of_earlier_versions_give_the_mac_address_to_the_container() {
        let address = "02:42:ac:11:00:02";
        let set = |body: Value, address: &str, version| {
            let mut request = serde_json::from_value(body).unwrap();
            set_mac_address(&mut request, address, version)?;
            let mut networks = serde_json::to_value(request.networking_config).unwrap();
            Ok::<_, ApiError>(networks["EndpointsConfig"].take())
        };
        let expected = json!({ "default": { "MacAddress": address } });
        assert_eq!(set(json!({}), address, ApiVersion(1, 43)).unwrap(), expected);
        let copied = || {
            let networks = json!({ "EndpointsConfig": { "app": { "MacAddress": "06:1" } } });
            json!({ "NetworkingConfig": networks })
        };
        let old = set(copied(), "", ApiVersion(1, 43)).unwrap();
        assert_eq!(old, json!({ "app": {} }));
        let new = set(copied(), "", ApiVersion(1, 44)).unwrap();
        assert_eq!(new["app"]["MacAddress"], "06:1");
        let host = json!({ "HostConfig": { "NetworkMode": "host" } });
        let refusal = set(host, address, ApiVersion(1, 43)).unwrap_err();
        assert_eq!(refusal.message, "conflicting options: mac-address and the network mode");
    }

    #[test]
    fn clients_of_earlier_versions_connect_one_network_at_a_time() {
        let request = || {
            let networks = json!({ "EndpointsConfig": { "b": {}, "a": {} } });
            let host = json!({ "PidsLimit": -1, "ConsoleSize": [1, 2] });
            let body = json!({ "NetworkingConfig": networks, "HostConfig": host });
            serde_json::from_value::<docker::ContainerCreateBody>(body).unwrap()
        };
        let refusal = adapt(request(), ApiVersion(1, 43)).unwrap_err();
        assert!(refusal.message.ends_with("multiple network endpoints: a, b"), "{refusal}");
        let host = adapt(request(), ApiVersion(1, 44)).unwrap().host_config.unwrap();
        assert_eq!((host.pids_limit, host.console_size), (None, Some(vec![1, 2])));
        assert_eq!(host.ipc_mode, None);
    }

    #[test]
    fn containers_of_earlier_clients_share_their_ipc_namespace_unless_told_otherwise() {
        let mode = |mode: Value| {
            let body = json!({ "HostConfig": { "IpcMode": mode } });
            let request = serde_json::from_value(body).unwrap();
            adapt(request, ApiVersion(1, 39)).unwrap().host_config.unwrap().ipc_mode.unwrap()
        };
        assert_eq!((mode(json!("")), mode(json!("none"))), ("shareable".into(), "none".into()));
    }

    #[test]
    fn the_version_of_cgroups_decides_on_namespace_and_swappiness() {
        let (of_host, private) = (Some(CgroupMode::HOST), Some(CgroupMode::PRIVATE));
        for (is_v2, privileged, minor, given, mode) in [
            (false, true, 51, None, of_host),
            (false, false, 39, None, of_host),
            (false, false, 41, None, None),
            (false, true, 51, private, private),
            (true, true, 39, None, None),
        ] {
            let mut host = docker::HostConfig {
                privileged: Some(privileged),
                cgroupns_mode: given,
                memory_swappiness: Some(10),
                ..Default::default()
            };
            let warning = adapt_to_cgroups(&mut host, ApiVersion(1, minor), is_v2);
            assert_eq!(host.cgroupns_mode, mode);
            assert_eq!((warning.is_some(), host.memory_swappiness.is_none()), (is_v2, is_v2));
        }
    }
}
