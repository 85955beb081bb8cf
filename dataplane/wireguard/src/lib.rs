//! WireGuard's protocol (<https://www.wireguard.com/papers/wireguard.pdf>), without sockets or
//! threads: messages and the time go in, messages come out. Only the timestamp of a handshake is
//! read from the host's clock.
//!
//! A [`Tunnel`] is the state of the protocol with one peer. A [`HandshakeLimiter`] admits handshake
//! messages, and [`Initiation::read`] finds the sender of an initiation. The crate `snow` does the
//! Noise handshake, and `shoal-cipher` encrypts the sessions' packets.
//!
//! Beside WireGuard's own cipher there is a second one, for peers that are known to have it
//! ([`Tunnel::set_cipher`]). Nothing else is different, and no message names the cipher.

mod cookie;
mod curve;
mod handshake;
mod message;
mod noise;
mod one_way;
mod tunnel;
mod window;

pub use cookie::{Admission, HandshakeLimiter};
pub use curve::{Identity, Secret};
pub use handshake::{Initiation, TIMESTAMP_STEP};
pub use message::{COOKIE_LEN, INITIATION_LEN, Message, OVERHEAD, RESPONSE_LEN};
pub use one_way::{OneWayHandshake, OneWayKey};
pub use shoal_cipher::{Cipher, has_aes_instructions};
pub use tunnel::{Accepted, Due, MAX_QUEUED, REJECT_AFTER_TIME, Refused, Sending, Tunnel};
