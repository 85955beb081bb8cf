//! Answers while the table changes.
use crate::fixture::{NETWORK, Resolver, Served, address, addresses, names, response, sockets};
use hickory_proto::{op::ResponseCode, rr::RecordType};
use shoal_dns::{Forwarder, NameServer, NameServerState, NameTable};
use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};
use tokio::{
    task::{JoinSet, yield_now},
    time::sleep,
};

const CHANGES: u32 = 10_000;

/// The table of a generation. The VIP has its number.
fn table(generation: u32) -> NameTable {
    let [_, _, high, low] = generation.to_be_bytes();
    names("web", [10, 0, high, low], 1, &[])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_answer_is_older_than_the_table_in_force_when_it_was_asked_for() {
    let served = Arc::new(Served::new(table(0), &[]));
    let applied = Arc::new(AtomicU32::new(0));
    let mut clients = JoinSet::new();
    for _ in 0..4 {
        let (served, applied) = (Arc::clone(&served), Arc::clone(&applied));
        clients.spawn(async move {
            let mut answers = 0_u32;
            loop {
                let before = applied.load(SeqCst);
                let response = served.ask("web.", RecordType::A).await;
                let IpAddr::V4(vip) = addresses(&response)[0] else { panic!("{response:?}") };
                let generation = vip.to_bits() & 0xffff;
                assert!(generation >= before, "{generation}, but {before} was applied");
                answers += 1;
                if before == CHANGES {
                    return answers;
                }
            }
        });
    }
    for generation in 1..=CHANGES {
        served.state.set(table(generation));
        applied.store(generation, SeqCst);
        yield_now().await;
    }
    let answers: u32 = clients.join_all().await.into_iter().sum();
    assert!(answers > 4, "{answers}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn after_a_handover_the_old_server_only_completes_the_queries_that_it_has() {
    let resolver = Resolver::start(|query| {
        thread::sleep(Duration::from_millis(200));
        Some(response(query, ResponseCode::NoError, vec![address([192, 0, 2, 7])]))
    });
    let (udp, tcp) = sockets();
    // Both processes have the same sockets.
    let serve = |generation| {
        let state = Arc::new(NameServerState::new(Forwarder::new(&[resolver.address])));
        state.set(table(generation));
        let server = NameServer::new(Arc::clone(&state), vec![NETWORK.into()]);
        let handle = server.serve(udp.try_clone().unwrap(), tcp.try_clone().unwrap()).unwrap();
        (state, handle)
    };
    let (old, _old_server) = serve(1);
    let served = Served::at(udp.local_addr().unwrap(), Arc::clone(&old));
    let hand_over = async {
        while old.counts().forwarded == 0 {
            sleep(Duration::from_millis(1)).await;
        }
        old.end_answers();
        let (_new, _new_server) = serve(2);
        for _ in 0..100 {
            let response = served.ask("web.", RecordType::A).await;
            assert_eq!(addresses(&response), [IpAddr::from([10, 0, 0, 2])]);
        }
    };
    let (outside, ()) = tokio::join!(served.ask("www.example.", RecordType::A), hand_over);
    assert_eq!(addresses(&outside), [IpAddr::from([192, 0, 2, 7])]);
}
