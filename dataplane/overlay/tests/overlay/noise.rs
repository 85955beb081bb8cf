//! WireGuard's handshake with a given ephemeral key, by `snow` and its own primitives.

use blake2::{
    Blake2s256, Blake2sMac, Digest as _,
    digest::{KeyInit as _, Mac as _, consts::U16},
};
use shoal_overlay::PrivateKey;
use snow::{Builder, HandshakeState, StatelessTransportState};
use std::time::{SystemTime, UNIX_EPOCH};

const PATTERN: &str = "Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s";
const PROLOGUE: &[u8] = b"WireGuard v1 zx2c4 Jason@zx2c4.com";
const INDEX: [u8; 4] = [7, 0, 0, 0];

pub(crate) struct Handshake(HandshakeState);

pub(crate) struct Transport {
    state: StatelessTransportState,
    index: [u8; 4],
}

/// An initiation for the owner of the public key `peer`.
pub(crate) fn initiate(
    key: &PrivateKey,
    ephemeral: &[u8; 32],
    peer: &[u8; 32],
) -> (Vec<u8>, Handshake) {
    let (own, builder) = (key.bytes(), Builder::new(PATTERN.parse().unwrap()));
    let builder = builder.prologue(PROLOGUE).unwrap().psk(2, &[0; 32]).unwrap();
    let builder = builder.local_private_key(&*own).unwrap().remote_public_key(peer).unwrap();
    let builder = builder.fixed_ephemeral_key_for_testing_only(ephemeral);
    let mut state = builder.build_initiator().unwrap();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    // TAI64N. WireGuard requires only that it increases.
    let seconds = (1_u64 << 62) + now.as_secs();
    let time = [&seconds.to_be_bytes()[..], &now.subsec_nanos().to_be_bytes()].concat();
    let mut message = [&[1, 0, 0, 0][..], &INDEX, &[0; 108]].concat();
    assert_eq!(state.write_message(&time, &mut message[8..]).unwrap(), 108);
    let mac_key = Blake2s256::new().chain_update(b"mac1----").chain_update(peer).finalize();
    let mac = Blake2sMac::<U16>::new_from_slice(&mac_key).unwrap().chain_update(&message);
    message.extend(mac.finalize().into_bytes());
    // The second MAC is zero without a cookie.
    message.extend([0; 16]);
    (message, Handshake(state))
}

impl Handshake {
    pub(crate) fn finish(mut self, response: &[u8]) -> Transport {
        assert_eq!(
            (response.len(), &response[..4], &response[8..12]),
            (92, &[2, 0, 0, 0][..], &INDEX[..])
        );
        assert_eq!(self.0.read_message(&response[12..60], &mut []).unwrap(), 0);
        let index = response[4..8].try_into().unwrap();
        Transport { state: self.0.into_stateless_transport_mode().unwrap(), index }
    }
}

impl Transport {
    /// `packet` is a multiple of 16 bytes long.
    pub(crate) fn seal(&self, counter: u64, packet: &[u8]) -> Vec<u8> {
        let mut message = [&[4, 0, 0, 0][..], &self.index, &counter.to_le_bytes()].concat();
        message.resize(16 + packet.len() + 16, 0);
        self.state.write_message(counter, packet, &mut message[16..]).unwrap();
        message
    }

    pub(crate) fn open(&self, message: &[u8]) -> Vec<u8> {
        assert_eq!((&message[..4], &message[4..8]), (&[4, 0, 0, 0][..], &INDEX[..]));
        let counter = u64::from_le_bytes(message[8..16].try_into().unwrap());
        let mut packet = vec![0; message.len() - 32];
        self.state.read_message(counter, &message[16..], &mut packet).unwrap();
        packet
    }
}
