use super::*;
use hickory_proto::{
    op::{self, Message},
    rr::{Name, RecordType},
};

#[test]
fn a_query_for_resolvers_is_never_counted_as_answered_without_them() {
    let resolver = SocketAddr::from(([192, 0, 2, 1], 53));
    let state = Arc::new(NameServerState::new(Forwarder::new(&[resolver])));
    let server = NameServer::new(Arc::clone(&state), Vec::new());
    let mut message = Message::query();
    let name = Name::from_ascii("www.example.").unwrap();
    message.add_query(op::Query::query(name, RecordType::A));
    let message = message.to_vec().unwrap();
    // Nothing is sent before `forward` is called.
    let outcome = server.answer(&message, Transport::Udp, &mut Vec::new());
    assert_eq!(outcome, Outcome::Forward);
    let counts = state.counts();
    assert_eq!((counts.all, counts.forwarded), (1, 1));
}
