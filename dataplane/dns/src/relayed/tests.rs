use super::*;
use crate::{
    query::tests::{message, read, request},
    response::tests::response,
};
use hickory_proto::op::Message;
use shoal_maps::OPT_LENGTH;

#[test]
fn a_damaged_message_does_no_harm() {
    let asked = message("web.app.", Some(512));
    let (query, long) = (read(&asked), response(&asked, 32, 60));
    for message in [&asked, &long] {
        for at in 0..message.len() {
            for byte in [0, 1, 0x3f, 0x40, 0x80, 0xc0, 0xff] {
                let mut damaged = message.clone();
                damaged[at] = byte;
                for message in [&damaged[..], &damaged[..at]] {
                    if let Some(Ok(query)) = request(message).as_ref().map(Query::new) {
                        let mut response = Response::new(&query);
                        response.no_data(1);
                        Message::from_vec(&response.finish(ResponseCode::NoError)).unwrap();
                    }
                    lifetime(message);
                    assert!(addresses(message, 8).len() <= 8);
                    map_ttls(&mut message.to_vec(), |ttl| ttl);
                    if answers(message, &query, query.metadata.id) {
                        adopt(&mut message.to_vec(), &query);
                        assert!(shorten(message.to_vec(), &query).len() <= 512);
                    }
                }
            }
        }
    }
}

#[test]
fn only_the_resolvers_response_to_the_query_counts() {
    let question = message("web.app.", None);
    let query = read(&question);
    let id = query.metadata.id;
    let response_for = |name: &str| {
        let mut other = message(name, None);
        other[..2].copy_from_slice(&id.to_be_bytes());
        response(&other, 1, 60)
    };
    assert!(answers(&response_for("web.app."), &query, id));
    assert!(answers(&response_for("WEB.app."), &query, id));
    assert!(!answers(&response_for("wab.app."), &query, id));
    assert!(!answers(&response_for("web.app."), &query, !id));
    assert!(!answers(&question, &query, id));
}

#[test]
fn a_shortened_response_keeps_whole_records() {
    let query = message("web.", Some(512));
    let long = response(&query, 200, 60);
    let short = shorten(long.clone(), &read(&query));
    let shortened = Message::from_vec(&short).unwrap();
    assert!(shortened.metadata.truncation && shortened.edns.is_some());
    assert_eq!((shortened.answers.len(), short.len()), (30, 12 + 9 + 30 * 16 + OPT_LENGTH));
    assert_eq!(shorten(long.clone(), &read(&message("web.", Some(65_535)))), long);
}
