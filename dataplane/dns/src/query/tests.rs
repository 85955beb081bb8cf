use super::*;
use hickory_proto::op::{Message, ResponseCode};

/// A query for the addresses of a name. With `size` it has EDNS.
pub(crate) fn message(name: &str, size: Option<u16>) -> Vec<u8> {
    let mut message = Message::query();
    message.add_query(op::Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    if let Some(size) = size {
        let mut edns = Edns::new();
        edns.set_max_payload(size).set_dnssec_ok(true);
        message.set_edns(edns);
    }
    message.to_vec().unwrap()
}

/// A message that was received over UDP. `None` if hickory cannot read it.
pub(crate) fn request(message: &[u8]) -> Option<Request> {
    Request::from_bytes(message.to_vec(), ([127, 0, 0, 1], 1).into(), Protocol::Udp).ok()
}

pub(crate) fn read(message: &[u8]) -> Query {
    Query::new(&request(message).unwrap()).unwrap()
}

#[test]
fn queries_are_read_up_to_the_longest_name() {
    let longest = format!("{0}.{0}.{0}.{1}", "a".repeat(63), "b".repeat(61));
    for name in ["", "Web.App", &longest] {
        let query = read(&message(&format!("{name}."), None));
        assert_eq!(query.text(), Some(name.to_ascii_lowercase().as_str()));
        assert!(query.is_for_internet() && query.is_plain());
        assert_eq!((query.kind(), query.limit()), (RecordType::A, MIN_UDP));
    }
    let query = read(&message("web.", Some(1_232)));
    assert!(query.is_plain() && query.limit() == 1_232);
}

#[test]
fn a_name_that_points_into_the_header_is_refused() {
    let pointing = b"\x01a\0\0\0\x01\0\0\0\0\0\0\xc0\0\0\x01\0\x01";
    let response = Query::new(&request(pointing).unwrap()).unwrap_err();
    assert_eq!(Message::from_vec(&response).unwrap().response_code, ResponseCode::FormErr);
}

#[test]
fn a_response_to_options_is_not_cached() {
    let plain = message("web.", Some(1_232));
    assert_eq!(read(&plain).cache_key(), read(&message("WEB.", Some(512))).cache_key());
    assert_ne!(read(&plain).cache_key(), read(&message("web.", None)).cache_key());
    let cookie = [0, 10, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8];
    let with_cookie = [&plain[..plain.len() - 1], &[12], &cookie].concat();
    assert_eq!(read(&with_cookie).cache_key(), None);
}

#[test]
fn a_cookie_is_removed_but_other_options_stay() {
    let plain = message("web.", Some(1_232));
    let with = |option: [u8; 12]| read(&[&plain[..plain.len() - 1], &[12], &option].concat());
    assert_eq!(with([0, 10, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8]).without_cookie().message(), plain);
    let client_subnet = with([0, 8, 0, 8, 0, 1, 32, 0, 192, 0, 2, 1]);
    assert_eq!(client_subnet.clone().without_cookie().message(), client_subnet.message());
}
