//! Dynamic updates (RFC 2136), signed with TSIG (RFC 8945).
use super::{Change, TTL, wire};
use crate::{names, store::now};
use hickory_proto::{
    op::{Message, ResponseCode, update_message},
    rr::{
        Name, RData, Record, RecordSet, RecordType, TSigner,
        rdata::{
            TXT,
            tsig::{TsigAlgorithm, TsigError},
        },
    },
};
use std::net::SocketAddr;

/// Seconds by which the clocks may differ (RFC 8945, 10).
const FUDGE: u16 = 300;

pub(crate) fn signer(key: &str, algorithm: &str, secret: &[u8]) -> Result<TSigner, String> {
    let algorithm = match names::clean(algorithm).as_str() {
        "hmac-sha256" => TsigAlgorithm::HmacSha256,
        "hmac-sha384" => TsigAlgorithm::HmacSha384,
        "hmac-sha512" => TsigAlgorithm::HmacSha512,
        other => {
            return Err(format!(
                "the algorithm {other} is not one of hmac-sha256, hmac-sha384, hmac-sha512: give \
                 the DNS server a key with one of these"
            ));
        }
    };
    TSigner::new(secret.to_vec(), algorithm, wire::name(&names::clean(key))?, FUDGE)
        .map_err(|error| error.to_string())
}

pub(super) async fn update(
    server: &str,
    signer: &TSigner,
    change: Change,
    name: &str,
    value: &str,
) -> Result<(), String> {
    let (server, name) = (wire::address(server).await?, wire::name(name)?);
    let zone = zone(server, &name).await?;
    let text = TXT::try_new([value.as_bytes()].into_iter()).map_err(|error| error.to_string())?;
    let text = RData::TXT(text);
    let records = RecordSet::from(Record::from_rdata(name, TTL, text));
    let mut message = match change {
        Change::Add => update_message::append(records, zone.clone(), false, false),
        Change::Remove => update_message::delete_by_rdata(records, zone.clone(), false),
    };
    let verifier = message.finalize(signer, now().unsigned_abs()).map_err(|e| e.to_string())?;
    let request = message.to_vec().map_err(|error| error.to_string())?;
    let bytes = wire::by_tcp(server, &request).await.map_err(|e| unreachable(server, &e))?;
    let answer =
        Message::from_vec(&bytes).map_err(|e| format!("{server} sent an invalid response: {e}"))?;
    let reason = match answer.signature().and_then(|signature| signature.data.error) {
        Some(TsigError::BadKey) => "the server has no key with this name and algorithm".to_owned(),
        Some(TsigError::BadSig) => "the server has a different secret for this key".to_owned(),
        Some(TsigError::BadTime) => format!("its clock differs by more than {FUDGE} s"),
        _ if answer.metadata.response_code != ResponseCode::NoError => {
            answer.metadata.response_code.to_string()
        }
        _ if verifier.is_some_and(|mut verifier| verifier.verify(&bytes).is_ok()) => return Ok(()),
        _ => "its response is not signed with the key".to_owned(),
    };
    Err(format!("{server} has not updated zone {zone} with key {}: {reason}", signer.signer_name()))
}

async fn zone(server: SocketAddr, name: &Name) -> Result<Name, String> {
    for above in wire::upwards(name) {
        let answer = wire::ask(server, &above, RecordType::SOA).await;
        if let Some(zone) = wire::zone_in(&answer.map_err(|e| unreachable(server, &e))?, &above) {
            return Ok(zone);
        }
    }
    Err(format!("{server} has no zone for it"))
}

fn unreachable(server: SocketAddr, error: &std::io::Error) -> String {
    format!("cannot reach DNS server {server}: {error}")
}
