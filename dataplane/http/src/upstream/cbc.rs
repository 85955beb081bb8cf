//! The ciphers of TLS 1.2 with AES-CBC and SHA-1 (RFC 5246, 6.2.3.2), which Go offers and rustls lacks.
//!
//! They are only for servers that are not verified. The time for a record depends on its padding, but
//! whoever could make use of that could as well pose as such a server.
use aes::{
    Aes128, Aes256,
    cipher::{
        BlockCipherDecrypt, BlockCipherEncrypt, BlockSizeUser, InnerIvInit, KeyInit, consts::U16,
    },
};
use cbc::cipher::{BlockModeDecrypt, BlockModeEncrypt};
use ring::hmac;
use rustls::{
    CipherSuite, CipherSuiteCommon, ConnectionTrafficSecrets, Error, SupportedCipherSuite,
    Tls12CipherSuite,
    crypto::{cipher::*, ring::cipher_suite},
};
use std::{marker::PhantomData, sync::LazyLock};
use subtle::ConstantTimeEq;

const BLOCK: usize = 16;
/// Bytes of a record's MAC, and of its key.
const MAC: usize = 20;
/// Bytes of a record's content.
const MAX_CONTENT: usize = 16 << 10;

pub(super) fn suites() -> impl Iterator<Item = SupportedCipherSuite> {
    static ALL: LazyLock<Vec<Tls12CipherSuite>> = LazyLock::new(|| {
        let rsa = cipher_suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256;
        let ecdsa = cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256;
        let all = [
            suite::<Aes128>(CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA, ecdsa),
            suite::<Aes128>(CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA, rsa),
            suite::<Aes256>(CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA, ecdsa),
            suite::<Aes256>(CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA, rsa),
        ];
        all.into_iter().flatten().collect()
    });
    ALL.iter().map(SupportedCipherSuite::Tls12)
}

/// `like` has the same handshake.
fn suite<A: Aes>(suite: CipherSuite, like: SupportedCipherSuite) -> Option<Tls12CipherSuite> {
    let SupportedCipherSuite::Tls12(like) = like else { return None };
    let common = CipherSuiteCommon { suite, ..like.common };
    Some(Tls12CipherSuite { common, aead_alg: &Cbc::<A>(PhantomData), ..*like })
}

trait Aes:
    BlockSizeUser<BlockSize = U16>
    + BlockCipherEncrypt
    + BlockCipherDecrypt
    + KeyInit
    + Send
    + Sync
    + 'static
{
}
impl Aes for Aes128 {}
impl Aes for Aes256 {}

struct Cbc<A>(PhantomData<A>);

/// The key block has the keys of the MAC where rustls expects those of the cipher, and these where it
/// expects the IVs.
impl<A: Aes> Tls12AeadAlgorithm for Cbc<A> {
    fn key_block_shape(&self) -> KeyBlockShape {
        KeyBlockShape { enc_key_len: MAC, fixed_iv_len: A::key_size(), explicit_nonce_len: 0 }
    }

    fn encrypter(&self, mac: AeadKey, cipher: &[u8], _: &[u8]) -> Box<dyn MessageEncrypter> {
        Keys::<A>::new(&mac, cipher)
    }

    fn decrypter(&self, mac: AeadKey, cipher: &[u8]) -> Box<dyn MessageDecrypter> {
        Keys::<A>::new(&mac, cipher)
    }

    fn extract_keys(
        &self,
        _: AeadKey,
        _: &[u8],
        _: &[u8],
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Err(UnsupportedOperationError)
    }
}

struct Keys<A> {
    mac: hmac::Key,
    cipher: A,
}

impl<A: Aes> Keys<A> {
    fn new(mac: &AeadKey, cipher: &[u8]) -> Box<Keys<A>> {
        let mac = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, mac.as_ref());
        let cipher = A::new_from_slice(cipher).expect("the key block has a key of this length");
        Box::new(Keys { mac, cipher })
    }

    fn sign(&self, head: &[u8], content: &[u8]) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&self.mac);
        context.update(head);
        context.update(content);
        context.sign()
    }
}

impl<A: Aes> MessageEncrypter for Keys<A> {
    fn encrypt(
        &mut self,
        OutboundPlainMessage { typ, version, payload }: OutboundPlainMessage<'_>,
        number: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let (total, iv) =
            (self.encrypted_payload_len(payload.len()), rand::random::<[u8; BLOCK]>());
        let mut record = PrefixedPayload::with_capacity(total);
        record.extend_from_slice(&iv);
        record.extend_from_chunks(&payload);
        let head = make_tls12_aad(number, typ, version, payload.len());
        let mac = self.sign(&head, &record.as_ref()[BLOCK..]);
        record.extend_from_slice(mac.as_ref());
        let padding = total - record.as_ref().len();
        record.extend_from_slice(&[padding as u8 - 1; BLOCK][..padding]);
        let mut chain = cbc::Encryptor::inner_iv_init(&self.cipher, &iv.into());
        for block in record.as_mut()[BLOCK..].as_chunks_mut::<BLOCK>().0 {
            chain.encrypt_block(block.into());
        }
        Ok(OutboundOpaqueMessage::new(typ, version, record))
    }

    fn encrypted_payload_len(&self, content: usize) -> usize {
        BLOCK + (content + MAC + 1).next_multiple_of(BLOCK)
    }
}

impl<A: Aes> MessageDecrypter for Keys<A> {
    fn decrypt<'a>(
        &mut self,
        mut message: InboundOpaqueMessage<'a>,
        number: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let total = message.payload.len();
        if total <= BLOCK || !total.is_multiple_of(BLOCK) {
            return Err(Error::DecryptError);
        }
        let (iv, rest) =
            message.payload.split_first_chunk_mut::<BLOCK>().ok_or(Error::DecryptError)?;
        let mut chain = cbc::Decryptor::inner_iv_init(&self.cipher, (&*iv).into());
        for block in rest.as_chunks_mut::<BLOCK>().0 {
            chain.decrypt_block(block.into());
        }
        let last = rest[rest.len() - 1];
        let length = rest.len().checked_sub(MAC + 1 + usize::from(last));
        let length = length.filter(|length| *length <= MAX_CONTENT).ok_or(Error::DecryptError)?;
        let (mac, padding) = rest[length..].split_at(MAC);
        let head = make_tls12_aad(number, message.typ, message.version, length);
        let is_signed = bool::from(self.sign(&head, &rest[..length]).as_ref().ct_eq(mac));
        if !is_signed || padding.iter().any(|byte| *byte != last) {
            return Err(Error::DecryptError);
        }
        Ok(message.into_plain_message_range(BLOCK..BLOCK + length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::{ContentType, ProtocolVersion};

    #[test]
    fn a_record_opens_only_whole_unchanged_and_in_its_place() {
        let (typ, version) = (ContentType::ApplicationData, ProtocolVersion::TLSv1_2);
        let mut keys = Keys::<Aes128>::new(&[1; 32].into(), &[2; 16]);
        for content in (0..34).map(|length| vec![7; length]) {
            let plain = OutboundPlainMessage { typ, version, payload: content[..].into() };
            let record = keys.encrypt(plain, 3).unwrap().payload.as_ref().to_vec();
            let mut open = |mut record: Vec<u8>, number| {
                let message = InboundOpaqueMessage::new(typ, version, &mut record);
                keys.decrypt(message, number).ok().map(|plain| plain.payload.to_vec())
            };
            assert_eq!((open(record.clone(), 3), open(record.clone(), 4)), (Some(content), None));
            for at in 0..record.len() {
                let mut changed = record.clone();
                changed[at] ^= 1;
                assert_eq!((open(changed, 3), open(record[..at].to_vec(), 3)), (None, None));
            }
        }
    }
}
