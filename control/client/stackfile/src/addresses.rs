//! `ipv4_address` and `ipv6_address`. They become a label of the service, and one of the network, which
//! keeps them from the services that are created earlier.

use super::{Remarks, Stack, objects::NO_IPV6};
use serde::Deserialize;
use serde_json::{Map, Value};
use shoal_labels::FIXED_ADDRESSES;
use shoal_model::{FixedAddresses, InvalidFixedAddresses, pointers::at};
use std::{collections::BTreeMap, net::IpAddr};

/// Why the addresses of a file cannot work. Each variant has the path of its key.
#[derive(Debug, thiserror::Error)]
pub(super) enum AddressError {
    #[error("{0}: an address must be a string")]
    NoText(String),
    #[error("{key}: {text:?} is not an address of that family")]
    Invalid { key: String, text: String },
    #[error("{key}: service {other} has the address {address}, too")]
    Twice { key: String, address: IpAddr, other: String },
    #[error("{0}: {1}")]
    Label(String, InvalidFixedAddresses),
}

/// An entry of a service's `networks`.
#[derive(Default, Deserialize)]
struct Attachment {
    ipv4_address: Option<String>,
    ipv6_address: Option<String>,
}

struct Request<'a> {
    /// Its path in the file.
    key: String,
    network: &'a str,
    address: IpAddr,
}

/// Labels the converted services and networks of a stack.
pub(super) fn apply(
    services: &Map<String, Value>,
    stack: &mut Stack,
    remarks: &mut Remarks,
) -> Result<(), AddressError> {
    let mut reserved: BTreeMap<&str, Vec<IpAddr>> = BTreeMap::new();
    let mut owners = BTreeMap::new();
    for (name, service) in services {
        let Some(spec) = stack.services.get_mut(name) else { continue };
        for request in requests(name, service)? {
            let network = stack.networks.get(request.network);
            if request.address.is_ipv6()
                && network.is_some_and(|network| network["EnableIPv6"] == false)
            {
                remarks.lose(&request.key, NO_IPV6);
                continue;
            }
            if let Some(other) = owners.insert(request.address, name.clone()) {
                let Request { key, address, .. } = request;
                return Err(AddressError::Twice { key, address, other });
            }
            if at(spec, "/EndpointSpec/Mode") == "dnsrr" {
                remarks.lose(&request.key, "it needs the `endpoint_mode` vip");
                continue;
            }
            add_to_label(spec, &request.key, &[request.address])?;
            reserved.entry(request.network).or_default().push(request.address);
            remarks.warnings.push(format!(
                "services.{name} is reachable at its fixed address, but on an overlay its tasks \
                 send from other addresses: listen on all addresses, and let peers allow the \
                 subnet"
            ));
        }
    }
    for (name, addresses) in reserved {
        if let Some(network) = stack.networks.get_mut(name) {
            add_to_label(network, &format!("networks.{name}"), &addresses)?;
        }
    }
    Ok(())
}

fn requests<'a>(name: &str, service: &'a Value) -> Result<Vec<Request<'a>>, AddressError> {
    let mut requests = Vec::new();
    for (network, options) in
        service.get("networks").and_then(Value::as_object).into_iter().flatten()
    {
        let path = format!("services.{name}.networks.{network}");
        let Ok(attachment) = Option::<Attachment>::deserialize(options) else {
            return Err(AddressError::NoText(path));
        };
        let Attachment { ipv4_address, ipv6_address } = attachment.unwrap_or_default();
        for (version, text) in [(4, ipv4_address), (6, ipv6_address)] {
            // Files leave the choice to a variable that may be empty.
            let Some(text) = text.filter(|text| !text.trim().is_empty()) else { continue };
            let key = format!("{path}.ipv{version}_address");
            match text.trim().parse::<IpAddr>() {
                Ok(address) if address.is_ipv4() == (version == 4) => {
                    requests.push(Request { key, network, address });
                }
                _ => return Err(AddressError::Invalid { key, text }),
            }
        }
    }
    Ok(requests)
}

/// Adds addresses to the label of a service or network.
fn add_to_label(object: &mut Value, key: &str, addresses: &[IpAddr]) -> Result<(), AddressError> {
    let label = &mut object["Labels"][FIXED_ADDRESSES];
    let present = label.as_str().unwrap_or_default().parse::<FixedAddresses>();
    let mut all = present.map_err(|error| AddressError::Label(key.to_owned(), error))?;
    all.0.extend(addresses);
    *label = all.to_string().into();
    Ok(())
}
