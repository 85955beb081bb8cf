//! Forwarding while resolvers leave queries unanswered.
use crate::fixture::{Resolver, Served, address, addresses, query, response, web};
use hickory_proto::{
    op::{Message, ResponseCode},
    rr::RecordType,
};
use parking_lot::Mutex;
use shoal_dns::MAX_CONTAINER_QUERIES;
use shoal_test_support::PATIENCE;
use std::{net::IpAddr, sync::Arc, time::Duration};
use tokio::{
    net::UdpSocket,
    time::{sleep, timeout},
};

/// What a resolver does with the next queries.
#[derive(Clone, Copy, Debug)]
enum Mood {
    /// It answers with 192.0.2.HOST, for a second.
    Answers(u8),
    Fails(ResponseCode),
    Silent,
}

fn moody(mood: &Arc<Mutex<Mood>>) -> Resolver {
    let mood = Arc::clone(mood);
    Resolver::start(move |query| match *mood.lock() {
        Mood::Answers(host) => {
            let mut answer =
                response(query, ResponseCode::NoError, vec![address([192, 0, 2, host])]);
            answer.answers[0].ttl = 1;
            Some(answer)
        }
        Mood::Fails(code) => Some(response(query, code, vec![])),
        Mood::Silent => None,
    })
}

/// Sends queries without waiting for responses. Returns when the server has read all.
async fn send_all(served: &Served, queries: impl IntoIterator<Item = Message>) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for (number, query) in queries.into_iter().enumerate() {
        socket.send_to(&query.to_vec().unwrap(), served.address).await.unwrap();
        // The server's socket has room for few queries.
        if number % 64 == 0 {
            served.ask("web.", RecordType::A).await;
        }
    }
    served.ask("web.", RecordType::A).await;
    socket
}

#[tokio::test]
async fn identical_queries_share_one_lookup_and_each_gets_its_own_response() {
    let ids = Arc::new(Mutex::new(std::collections::BTreeSet::new()));
    let is_open = Arc::new(Mutex::new(false));
    let resolver = Resolver::start({
        let ids = Arc::clone(&ids);
        let is_open = Arc::clone(&is_open);
        move |query| {
            // A lookup keeps its id when it repeats its query.
            ids.lock().insert(query.id);
            let answer = response(query, ResponseCode::NoError, vec![address([192, 0, 2, 7])]);
            is_open.lock().then_some(answer)
        }
    });
    let served = Served::new(web(1), &[&resolver]);
    let queries = Vec::from_iter((0..50).map(|id: u16| {
        let name = if id < 25 { "www.example." } else { "WWW.example." };
        let mut query = query(name, RecordType::A);
        query.metadata.id = id;
        query
    }));
    let socket = send_all(&served, queries.clone()).await;
    *is_open.lock() = true;
    let mut answered = Vec::new();
    for _ in &queries {
        let mut bytes = [0; 512];
        let length = timeout(PATIENCE, socket.recv(&mut bytes)).await.unwrap().unwrap();
        let response = Message::from_vec(&bytes[..length]).unwrap();
        assert_eq!(addresses(&response).len(), 1);
        let asked = &queries[usize::from(response.id)].queries[0];
        assert!(response.queries[0].name.eq_case(&asked.name));
        answered.push(response.id);
    }
    answered.sort_unstable();
    assert_eq!(answered, Vec::from_iter(0..50));
    assert_eq!(ids.lock().len(), 1);
}

#[tokio::test]
async fn a_containers_unanswered_names_do_not_starve_its_other_names() {
    let resolver = Resolver::start(|query| {
        let is_alive = query.queries[0].name.to_ascii().starts_with("alive");
        is_alive.then(|| response(query, ResponseCode::NoError, vec![address([192, 0, 2, 7])]))
    });
    // Many names use up the lookups, and one name uses up the room for waiting queries.
    for different_names in [2 * MAX_CONTAINER_QUERIES, 1] {
        let served = Served::new(web(1), &[&resolver]);
        served.ask("alive1.example.", RecordType::A).await;
        let dead = (0..8 * MAX_CONTAINER_QUERIES).map(|number| {
            query(&format!("dead{}.example.", number % different_names), RecordType::A)
        });
        let _socket = send_all(&served, dead).await;
        let response = served.ask("alive2.example.", RecordType::A).await;
        assert_eq!(addresses(&response).len(), 1, "beside {different_names} names");
    }
}

#[tokio::test]
async fn an_expired_answer_is_used_only_while_no_resolver_answers() {
    let outage = async |trouble: Mood| {
        let mood = Arc::new(Mutex::new(Mood::Answers(1)));
        let resolver = moody(&mood);
        let served = Served::new(web(1), &[&resolver]);
        let ask = async |next: Mood| {
            *mood.lock() = next;
            served.ask("www.example.", RecordType::A).await
        };
        let after_expiry = async |next: Mood| {
            sleep(Duration::from_secs(1)).await;
            ask(next).await
        };
        let at = |host: u8| [IpAddr::from([192, 0, 2, host])];
        ask(Mood::Answers(1)).await;
        assert_eq!(addresses(&after_expiry(Mood::Answers(2)).await), at(2));
        assert_eq!(addresses(&after_expiry(trouble).await), at(2), "{trouble:?}");
        assert_eq!(addresses(&ask(trouble).await), at(2), "{trouble:?}");
        let recovery = async { while addresses(&ask(Mood::Answers(3)).await) != at(3) {} };
        timeout(PATIENCE, recovery).await.unwrap();
        let removed = after_expiry(Mood::Fails(ResponseCode::NXDomain)).await;
        assert_eq!(removed.response_code, ResponseCode::NXDomain);
        let failure = ask(Mood::Fails(ResponseCode::ServFail)).await;
        assert!(failure.answers.is_empty(), "a removed name does not return");
    };
    tokio::join!(
        outage(Mood::Silent),
        outage(Mood::Fails(ResponseCode::ServFail)),
        outage(Mood::Fails(ResponseCode::Refused)),
    );
}
