//! Kernel offloads, and the kernels in which they are faulty.

use std::{fmt, fs, str::FromStr};

/// An offload: something that a kernel or a driver does for many packets at once. Without it the
/// engine works, at a higher cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offload {
    /// One system call sends many datagrams to a peer (`UDP_SEGMENT`).
    UdpGso,
    /// One system call receives many datagrams of a peer (`UDP_GRO`).
    UdpGro,
    /// The kernel sends unsegmented TCP and UDP packets to the overlay device.
    TunGso,
    /// The kernel accepts merged packets of a connection from the overlay device.
    TunGro,
}

impl Offload {
    const ALL: [Offload; 4] = [Offload::UdpGso, Offload::UdpGro, Offload::TunGso, Offload::TunGro];

    /// The offloads that are faulty in the running kernel. A probe on the loopback device would miss
    /// the fault, which needs a network card that does a part of the segmentation (`GSO_PARTIAL`).
    pub(crate) fn broken_here() -> Vec<Offload> {
        let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let signature = fs::read_to_string("/proc/version_signature").unwrap_or_default();
        Offload::broken(upstream_release(&release, &signature))
    }

    /// The offloads that are faulty in a kernel release.
    fn broken(release: &str) -> Vec<Offload> {
        let numbers: Vec<u32> =
            release.split(|c: char| !c.is_ascii_digit()).map_while(|n| n.parse().ok()).collect();
        let candidate = release.split_once("-rc").and_then(|(_, rest)| {
            rest.split(|c: char| !c.is_ascii_digit()).next()?.parse::<u32>().ok()
        });
        match (&numbers[..], candidate) {
            // These kernels send segments with wrong lengths and checksums. 7.0.11 has the fix.
            ([7, 0] | [7, 0, ..=10, ..], _) | ([7, 1, ..], Some(..=5)) => vec![Offload::UdpGso],
            _ => Vec::new(),
        }
    }
}

/// Ubuntu's releases keep the patch level 0. The third word of their signature has the real one.
fn upstream_release<'a>(release: &'a str, signature: &'a str) -> &'a str {
    let is_version = |word: &&str| word.starts_with(|c: char| c.is_ascii_digit());
    signature.split_whitespace().nth(2).filter(is_version).unwrap_or(release)
}

impl fmt::Display for Offload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Offload::UdpGso => "udp-gso",
            Offload::UdpGro => "udp-gro",
            Offload::TunGso => "tun-gso",
            Offload::TunGro => "tun-gro",
        })
    }
}

impl FromStr for Offload {
    type Err = String;

    fn from_str(text: &str) -> Result<Offload, String> {
        let found = Offload::ALL.into_iter().find(|offload| offload.to_string() == text);
        found.ok_or_else(|| {
            format!(
                "{text:?} is not an offload: there are {}",
                Offload::ALL.map(|o| o.to_string()).join(", ")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offloads_have_names() {
        for offload in Offload::ALL {
            assert_eq!(offload.to_string().parse(), Ok(offload));
        }
        assert!("gso".parse::<Offload>().unwrap_err().contains("udp-gso, udp-gro, tun-gso"));
    }

    #[test]
    fn linux_7_0_segments_udp_once_it_has_the_fix() {
        let broken = |release, signature| Offload::broken(upstream_release(release, signature));
        assert_eq!(broken("7.0.10-1-pve", ""), [Offload::UdpGso]);
        assert_eq!(broken("7.0.11", ""), []);
        let ubuntu = "7.0.0-30-generic";
        assert_eq!(broken(ubuntu, "Ubuntu 7.0.0-30.30-generic 7.0.6\n"), [Offload::UdpGso]);
        assert_eq!(broken(ubuntu, "Ubuntu 7.0.0-30.30-generic 7.0.12\n"), []);
        assert_eq!(broken(ubuntu, "an unknown format"), [Offload::UdpGso]);
    }

    #[test]
    fn faulty_kernels_are_recognised_by_their_release() {
        for release in ["7.0.0-1-amd64", "7.0.0-rc3", "7.1.0-rc5+"] {
            assert_eq!(Offload::broken(release), [Offload::UdpGso], "{release}");
        }
        for release in ["6.1.0-56-cloud-amd64", "6.18.5", "7.1.0-rc6", "7.1.2", "17.0.1", "", "x"] {
            assert_eq!(Offload::broken(release), [], "{release}");
        }
    }
}
