//! Which key exchange a client gets, and in how many round trips.
use crate::{
    clients::{tcp, tls_with},
    fixture::{Fixture, Task},
    protocols::tcp_router,
};
use rustls::{
    HandshakeKind, NamedGroup,
    crypto::{
        SupportedKxGroup,
        ring::kx_group::{SECP256R1, SECP384R1, X25519},
    },
    version::{TLS12, TLS13},
};
use shoal_routes::TcpTls;

/// An HTTP router has the first name, and a TCP router the second.
const NAMES: [&str; 2] = ["app.test", "end.test"];

type Groups = Vec<&'static dyn SupportedKxGroup>;

async fn with_both_routers(task: &Task) -> Fixture {
    let mut fixture = Fixture::new(&[task]).await;
    fixture.table.tcp_routers = vec![tcp_router(NAMES[1], "web", TcpTls::Terminate, "app")];
    fixture.send().await;
    fixture
}

/// Fails unless the handshake takes one round trip.
async fn agreed(
    fixture: &Fixture,
    version: &'static rustls::SupportedProtocolVersion,
    name: &str,
    groups: &Groups,
) -> NamedGroup {
    let mut provider = shoal_common::tls::provider();
    provider.kx_groups.clone_from(groups);
    let stream =
        tls_with(provider, version, tcp(fixture.at).await, name, "http/1.1").await.unwrap();
    let connection = stream.get_ref().1;
    assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full), "{name} {groups:?}");
    connection.negotiated_key_exchange_group().unwrap().name()
}

#[tokio::test]
async fn a_handshake_takes_the_client_s_first_group_and_one_round_trip() {
    let task = Task::new().await;
    let fixture = with_both_routers(&task).await;
    for groups in [
        vec![X25519, SECP256R1, SECP384R1],
        vec![SECP256R1, SECP384R1],
        vec![SECP384R1, X25519],
        vec![SECP384R1],
    ] {
        for name in NAMES {
            for version in [&TLS12, &TLS13] {
                assert_eq!(agreed(&fixture, version, name, &groups).await, groups[0].name());
            }
        }
    }
}

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
#[tokio::test]
async fn a_browser_s_offer_gets_the_post_quantum_exchange() {
    use rustls_graviola::kx::X25519MLKEM768;
    // Neither the proxy nor this client has it then.
    if !graviola::util::is_cpu_supported() {
        return;
    }
    let task = Task::new().await;
    let fixture = with_both_routers(&task).await;
    for groups in [vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1], vec![X25519MLKEM768]] {
        for name in NAMES {
            assert_eq!(agreed(&fixture, &TLS13, name, &groups).await, NamedGroup::X25519MLKEM768);
        }
    }
}
