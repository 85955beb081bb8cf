//! Reads a card's driver and offloads with the requests of `include/uapi/linux/ethtool.h`.
#![expect(unsafe_code, reason = "neither std nor rustix has ethtool's requests")]

use std::{io, os::fd::AsRawFd as _, os::unix::net::UnixDatagram};

const ETHTOOL_GDRVINFO: u32 = 0x03;
const ETHTOOL_GSTRINGS: u32 = 0x1b;
const ETHTOOL_GSSET_INFO: u32 = 0x37;
const ETHTOOL_GFEATURES: u32 = 0x3a;
const ETH_SS_FEATURES: u32 = 4;
/// The size of each string, and of `struct ethtool_drvinfo`, in 32-bit words.
const STRING_WORDS: usize = 8;
const DRIVER_WORDS: usize = 49;

pub(crate) struct Offload {
    pub(crate) name: String,
    pub(crate) is_on: bool,
}

/// The driver's name and version, the firmware's version and the bus address, as one line.
pub(crate) fn driver(ifname: &str) -> io::Result<String> {
    // SAFETY: the response is one `struct ethtool_drvinfo`.
    let info = unsafe { request(ifname, &[ETHTOOL_GDRVINFO], DRIVER_WORDS - 1) }?;
    let fields = ["driver", "version", "firmware", "bus"].iter().zip(info.chunks(STRING_WORDS));
    Ok(Vec::from_iter(fields.map(|(name, words)| format!("{name}={}", text(words)))).join(" "))
}

pub(crate) fn offloads(ifname: &str) -> io::Result<Vec<Offload>> {
    // SAFETY: the response has one word for each bit in the 64-bit mask, which has one bit set.
    let count = unsafe { request(ifname, &[ETHTOOL_GSSET_INFO, 0, 1 << ETH_SS_FEATURES, 0], 1) }?;
    let count = count[0];
    if count == 0 {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let header = [ETHTOOL_GSTRINGS, ETH_SS_FEATURES, count];
    // SAFETY: the response has `count` strings, a number that is fixed when the kernel is compiled.
    let names = unsafe { request(ifname, &header, count as usize * STRING_WORDS) }?;
    let blocks = count.div_ceil(32);
    // SAFETY: the response has at most the requested number of blocks, each of four words.
    let states = unsafe { request(ifname, &[ETHTOOL_GFEATURES, blocks], blocks as usize * 4) }?;
    let all = names.chunks(STRING_WORDS).enumerate().map(|(bit, name)| {
        let active = states[bit / 32 * 4 + 2];
        Offload { name: text(name), is_on: active & (1 << (bit % 32)) != 0 }
    });
    Ok(all.filter(|offload| !offload.name.is_empty()).collect())
}

fn text(words: &[u32]) -> String {
    let bytes = words.iter().flat_map(|word| word.to_ne_bytes());
    bytes.take_while(|byte| *byte != 0).map(char::from).collect()
}

/// Returns the words that the kernel has written after `header`.
///
/// # Safety
/// The response to this request must fit into `words` words after the header.
unsafe fn request(ifname: &str, header: &[u32], words: usize) -> io::Result<Vec<u32>> {
    // Any socket gives access to the namespace's interfaces.
    let socket = UnixDatagram::unbound()?;
    let mut buffer = header.to_vec();
    buffer.resize(header.len() + words, 0);
    let mut request = libc::ifreq {
        ifr_name: [0; libc::IFNAMSIZ],
        ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_data: buffer.as_mut_ptr().cast() },
    };
    for (to, from) in request.ifr_name.iter_mut().zip(ifname.bytes()) {
        *to = from as libc::c_char;
    }
    // SAFETY: the `ifreq` and the buffer outlive the call, and the caller guarantees the size.
    match unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL, &raw mut request) } {
        0 => Ok(buffer.split_off(header.len())),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_offload_has_its_own_state() {
        let all = offloads("lo").unwrap();
        let is_on = |name: &str| all.iter().find(|offload| offload.name == name).unwrap().is_on;
        assert!(is_on("loopback"));
        assert!(!is_on("rx-lro"));
        assert_eq!(driver("shoal-none").unwrap_err().raw_os_error(), Some(libc::ENODEV));
    }
}
