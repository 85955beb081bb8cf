use super::*;
use crate::query::tests::{message, request};

#[test]
fn a_query_for_resolvers_is_never_counted_as_answered_without_them() {
    let resolver = SocketAddr::from(([192, 0, 2, 1], 53));
    let state = Arc::new(NameServerState::new(Forwarder::new(&[resolver])));
    let server = NameServer::new(Arc::clone(&state), Vec::new());
    let request = request(&message("www.example.", None)).unwrap();
    // Nothing is sent before `forward` is called.
    assert!(matches!(server.answer(&request), Outcome::Forward(_)));
    let counts = state.counts();
    assert_eq!((counts.all, counts.forwarded), (1, 1));
}
