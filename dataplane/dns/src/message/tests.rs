use super::{query::Edns, *};
use hickory_proto::{
    op::{self, Message},
    rr::{Name, RecordType},
};
use shoal_maps::OPT_LENGTH;

/// A query as another implementation writes it.
fn query(name: &str, size: Option<u16>) -> Vec<u8> {
    let mut message = Message::query();
    message.add_query(op::Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    if let Some(size) = size {
        let mut edns = op::Edns::new();
        edns.set_max_payload(size).set_dnssec_ok(true);
        message.set_edns(edns);
    }
    message.to_vec().unwrap()
}

/// A response with this number of addresses.
fn response(query: &[u8], addresses: u8) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut response = Response::new(Query::parse(query).unwrap(), 65_535, &mut bytes);
    (0..addresses).for_each(|host| response.address([192, 0, 2, host].into(), 60));
    response.finish(code::NO_ERROR);
    bytes
}

#[test]
fn queries_of_others_are_read() {
    let longest = format!("{0}.{0}.{0}.{1}", "a".repeat(63), "b".repeat(61));
    for name in ["", "Web.App", &longest] {
        let (message, mut buffer) = (query(&format!("{name}."), None), [0; MAX_NAME]);
        let query = Query::parse(&message).unwrap();
        assert_eq!(query.name(&mut buffer), Some(name.to_ascii_lowercase().as_str()));
        assert_eq!((query.kind, query.class, query.edns), (kind::A, CLASS_IN, None));
    }
    let edns = Edns { size: 1_232, version: 0, dnssec: true, has_options: false };
    assert_eq!(Query::parse(&query("web.", Some(1_232))).unwrap().edns, Some(edns));
}

#[test]
fn a_damaged_message_does_no_harm() {
    let query = query("web.app.", Some(1_232));
    let response = response(&query, 3);
    let parsed = Query::parse(&query).unwrap();
    for message in [&query, &response] {
        for at in 0..message.len() {
            for byte in [0, 1, 0x3f, 0x40, 0x80, 0xc0, 0xff] {
                let mut damaged = message.clone();
                damaged[at] = byte;
                for message in [&damaged[..], &damaged[..at]] {
                    if let Ok(query) = Query::parse(message) {
                        query.name(&mut [0; MAX_NAME]);
                    }
                    lifetime(message);
                    map_ttls(&mut message.to_vec(), |ttl| ttl);
                    if parsed.is_answered_by([query[0], query[1]], message) {
                        parsed.adopt(&mut message.to_vec());
                        assert!(parsed.shorten(message.to_vec(), 64).len() <= 64);
                    }
                }
            }
        }
    }
}

#[test]
fn only_the_resolvers_response_to_the_query_counts() {
    let question = query("web.app.", None);
    let parsed = Query::parse(&question).unwrap();
    let id = [question[0], question[1]];
    let answer = response(&question, 1);
    assert!(parsed.is_answered_by(id, &answer));
    assert!(parsed.is_answered_by(id, &response(&query_with_id("WEB.app.", id), 1)));
    assert!(!parsed.is_answered_by(id, &response(&query_with_id("wab.app.", id), 1)));
    assert!(!parsed.is_answered_by([!id[0], id[1]], &answer));
    assert!(!parsed.is_answered_by(id, &question));
}

fn query_with_id(name: &str, id: [u8; 2]) -> Vec<u8> {
    let mut message = query(name, None);
    message[..2].copy_from_slice(&id);
    message
}

#[test]
fn a_shortened_response_keeps_whole_records() {
    let query = query("web.", Some(512));
    let long = response(&query, 200);
    let short = Query::parse(&query).unwrap().shorten(long.clone(), 512);
    let message = Message::from_vec(&short).unwrap();
    assert!(message.metadata.truncation && message.edns.is_some());
    assert_eq!((message.answers.len(), short.len()), (30, 12 + 9 + 30 * 16 + OPT_LENGTH));
    assert_eq!(Query::parse(&query).unwrap().shorten(long.clone(), 65_535), long);
}

#[test]
fn names_are_encoded_and_reverse_names_read() {
    assert_eq!(encode("web.app").unwrap(), b"\x03web\x03app\0");
    assert_eq!(encode(""), Some(vec![0]));
    assert_eq!(
        (encode("a..b"), encode(&"a".repeat(64)), encode(&"a.".repeat(200))),
        (None, None, None)
    );
    assert_eq!(reverse("4.3.2.1.in-addr.arpa"), Some([1, 2, 3, 4].into()));
    let v6 = format!("1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(23));
    assert_eq!(reverse(&v6), Some("2001:db8::1".parse().unwrap()));
    for other in ["3.2.1.in-addr.arpa", "5.4.3.2.1.in-addr.arpa", "1.ip6.arpa", "web.app"] {
        assert_eq!(reverse(other), None, "{other}");
    }
}
