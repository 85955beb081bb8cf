//! The address of a packet socket.
#![expect(unsafe_code, reason = "no safe function makes the address of a packet socket")]

use socket2::{SockAddr, SockAddrStorage};

/// Selects one protocol on the link with this index. Packets sent to it are broadcast.
pub fn packet_address(index: u32, ether_type: u16) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: `sockaddr_ll` is one of this platform's socket addresses, and valid when zeroed.
    let link = unsafe { storage.view_as::<libc::sockaddr_ll>() };
    link.sll_family = libc::AF_PACKET as u16;
    link.sll_protocol = ether_type.to_be();
    link.sll_ifindex = index as i32;
    link.sll_halen = 6;
    link.sll_addr = [0xff; 8];
    // SAFETY: The storage contains a `sockaddr_ll`, and the family and length match that type.
    unsafe { SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as libc::socklen_t) }
}
