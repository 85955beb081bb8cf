//! Detects WSL2, and the address at which Windows reaches this host.
use shoal_decisions::WslNetwork;
use shoal_links::{HostAddress, Links};

/// WSL adds this interface only in its mirrored networking mode.
const MIRRORED_LOOPBACK: &str = "loopback0";

/// Returns `None` on other hosts, and without a link to Windows.
pub(crate) async fn network(links: &Links) -> Option<WslNetwork> {
    if !is_wsl2(&rustix::system::uname().release().to_string_lossy()) {
        return None;
    }
    if links.index(MIRRORED_LOOPBACK).await.is_ok() {
        return Some(WslNetwork::Mirrored);
    }
    behind_nat(&links.node_addresses(&[]).await.ok()?)
}

fn is_wsl2(kernel_release: &str) -> bool {
    kernel_release.contains("microsoft-standard") || kernel_release.contains("WSL2")
}

/// Windows reaches only the virtual network card. A container on WSL's kernel does not have it.
fn behind_nat(addresses: &[HostAddress]) -> Option<WslNetwork> {
    let card = addresses.iter().find(|one| one.device && one.up && one.address.is_ipv4())?;
    Some(WslNetwork::Nat(card.address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wsl2_is_recognised_by_its_kernel() {
        assert!(is_wsl2("6.6.87.2-microsoft-standard-WSL2"));
        assert!(!is_wsl2("6.8.0-1021-azure"));
    }

    #[test]
    fn windows_is_given_the_address_of_the_network_card() {
        let on = |ifname: &str, address: [u8; 4]| HostAddress {
            address: address.into(),
            ifname: ifname.to_owned(),
            ifindex: 1,
            device: ifname == "eth0",
            up: true,
        };
        let all = [on("lo", [10, 255, 255, 254]), on("eth0", [172, 20, 1, 2])];
        assert_eq!(behind_nat(&all), Some(WslNetwork::Nat(all[1].address)));
        assert_eq!(behind_nat(&all[..1]), None);
    }
}
