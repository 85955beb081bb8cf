//! Logins that belong to a connection, as with NTLM and Negotiate.
use crate::{clients::*, echo::*, fixture::*};
use std::net::SocketAddr;

pub(crate) async fn assert_logins_stay(at: SocketAddr, tasks: &[Task], is_http2: bool) {
    let connect = async || Client::over(tcp(at).await, is_http2).await;
    let mut users = Vec::new();
    for (login, waits) in [("NTLM one", true), ("negotiate two", false), ("NTLM three", false)] {
        let mut client = connect().await;
        if waits {
            assert_eq!(client.ask("GET app/private", &[]).await.status, 401);
        }
        assert_eq!(client.ask("GET app/private", &[("authorization", login)]).await.status, 200);
        users.push((client, login));
    }
    // Strangers stay connected, so that each worker gets some.
    let mut strangers = Vec::new();
    for _ in 0..6 {
        strangers.push(connect().await);
        assert_eq!(strangers.last_mut().unwrap().ask("GET app/private", &[]).await.status, 401);
    }
    // After this time other requests with a body take a new connection.
    tokio::time::sleep(1000 * MS).await;
    for (client, login) in &mut users {
        for _ in 0..4 {
            assert_eq!(client.post("app/private", whole("a")).await.header("user"), *login);
        }
    }
    drop((users, strangers));
    until("their connections to close", async || tasks.iter().all(|task| task.open() == 0)).await;
}

#[tokio::test]
async fn a_login_stays_with_its_client_at_its_task_and_ends_with_it() {
    let tasks = [echoing().await, echoing().await];
    let f = Fixture::new(&tasks.each_ref()).await;
    for is_http2 in [false, true] {
        assert_logins_stay(f.at, &tasks, is_http2).await;
    }
}

#[tokio::test]
async fn a_login_does_not_hold_a_client_at_a_task_that_is_removed() {
    let (old, new) = (echoing().await, echoing().await);
    let mut f = Fixture::new(&[&old]).await;
    let mut client = Client::one(f.at).await;
    assert_eq!(client.ask("GET app/private", &[("authorization", "NTLM a")]).await.status, 200);
    f.serve("app", &[&new]).await;
    until("its connection to close", async || old.open() == 0).await;
    assert_eq!(client.ask("GET app/private", &[]).await.status, 401);
}

#[tokio::test]
async fn a_connection_of_http2_with_a_login_is_not_shared() {
    let task = Task::new().await;
    let mut f = Fixture::new(&[&task]).await;
    f.pool("app").scheme = shoal_routes::Scheme::H2c;
    f.send().await;
    let mut clients = Vec::new();
    for count in 1..=4 {
        clients.push(Client::one(f.at).await);
        clients[count - 1].ask("GET app/", &[("authorization", "Negotiate a")]).await;
        assert_eq!(task.open(), count);
    }
    drop(clients);
    until("their connections to close", async || task.open() == 0).await;
}
