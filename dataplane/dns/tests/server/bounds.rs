//! What hickory's server would do otherwise by itself: bounds on clients, and the handover.
use crate::fixture::{NETWORK, Resolver, Served, addresses, query, read, sockets, web, write};
use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{RData, Record, RecordType, rdata::TXT},
};
use shoal_dns::{Forwarder, NameServer, NameServerState};
use shoal_test_support::PATIENCE;
use std::{net::UdpSocket, sync::Arc, thread, time::Duration};
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time::timeout};

fn bytes(name: &str) -> Vec<u8> {
    query(name, RecordType::A).to_vec().unwrap()
}

async fn next(stream: &mut TcpStream) -> Message {
    Message::from_vec(&read(stream).await.unwrap()).unwrap()
}

#[tokio::test]
async fn the_129th_connection_waits_until_idle_ones_are_closed() {
    let served = Served::new(web(1), &[]);
    let mut idle = Vec::new();
    let start = std::time::Instant::now();
    for _ in 0..128 {
        idle.push(TcpStream::connect(served.address).await.unwrap());
    }
    assert_eq!(addresses(&served.ask("web.", RecordType::A).await).len(), 1, "UDP goes on");
    assert_eq!(addresses(&served.tcp(&query("web.", RecordType::A)).await).len(), 1);
    assert!(start.elapsed() > Duration::from_secs(1), "it has not waited");
    assert!(timeout(PATIENCE, read(&mut idle[0])).await.unwrap().is_err());
}

#[tokio::test]
async fn queries_of_a_connection_do_not_wait_for_each_other_and_outlive_its_sending_side() {
    // It accepts the connection, and never answers.
    let (_udp, silent) = sockets();
    let state = NameServerState::new(Forwarder::new(&[silent.local_addr().unwrap()]));
    state.set(web(1));
    let served = Served::start(Arc::new(state), |server| server);
    let mut stream = TcpStream::connect(served.address).await.unwrap();
    write(&mut stream, &bytes("www.example.")).await.unwrap();
    for _ in 0..100 {
        write(&mut stream, &bytes("web.")).await.unwrap();
    }
    stream.shutdown().await.unwrap();
    for _ in 0..100 {
        assert_eq!(addresses(&next(&mut stream).await).len(), 1);
    }
    assert_eq!(next(&mut stream).await.response_code, ResponseCode::ServFail);
    assert!(read(&mut stream).await.is_err());
}

#[tokio::test]
async fn long_and_malformed_queries_are_refused_and_the_next_one_is_answered() {
    let resolver = Resolver::with([192, 0, 2, 1]);
    let served = Served::new(web(1), &[&resolver]);
    let mut long = query("example.", RecordType::A);
    let text = RData::TXT(TXT::try_new([[b'v'; 200]].into_iter()).unwrap());
    long.add_additionals(vec![Record::from_rdata(long.queries[0].name.clone(), 1, text); 8]);
    let mut stream = TcpStream::connect(served.address).await.unwrap();
    for (message, code) in [
        (long.to_vec().unwrap(), ResponseCode::FormErr),
        (bytes("web.")[..14].to_vec(), ResponseCode::FormErr),
        (bytes("web."), ResponseCode::NoError),
    ] {
        let over_udp = Message::from_vec(&served.udp_bytes(&message).await).unwrap();
        write(&mut stream, &message).await.unwrap();
        assert_eq!([over_udp.response_code, next(&mut stream).await.response_code], [code; 2]);
    }
    assert!(resolver.asked().is_empty());
}

#[test]
fn no_query_is_lost_in_handovers() {
    const WINDOW: usize = 32;
    let (udp, tcp) = sockets();
    let serve = || {
        let state = Arc::new(NameServerState::new(Forwarder::new(&[])));
        state.set(web(1));
        let server = NameServer::new(Arc::clone(&state), vec![NETWORK.into()]);
        (state, server.serve(udp.try_clone().unwrap(), tcp.try_clone().unwrap()).unwrap())
    };
    let client = UdpSocket::bind("127.0.0.1:0").unwrap();
    client.connect(udp.local_addr().unwrap()).unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    let (question, mut old) = (bytes("web."), serve());
    for round in 0..200 {
        let new = serve();
        thread::scope(|scope| {
            scope.spawn(|| old.0.end_answers());
            (0..WINDOW).for_each(|_| _ = client.send(&question).unwrap());
        });
        for _ in 0..WINDOW {
            assert!(client.recv(&mut [0; 512]).is_ok(), "a query of round {round} was lost");
        }
        old = new;
    }
}
