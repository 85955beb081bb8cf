use super::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::test]
async fn connections_and_datagrams_reach_the_same_port_over_ipv4_and_are_answered() {
    let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = server.local_addr().unwrap().port();
    let _relay = start(Type::STREAM, Protocol::TCP, None, port).unwrap();
    let mut client = TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await.unwrap();
    client.write_all(b"question").await.unwrap();
    client.shutdown().await.unwrap();
    let (mut accepted, _) = server.accept().await.unwrap();
    let mut text = String::new();
    accepted.read_to_string(&mut text).await.unwrap();
    accepted.write_all(text.to_uppercase().as_bytes()).await.unwrap();
    drop(accepted);
    text.clear();
    client.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "QUESTION");

    let server = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = server.local_addr().unwrap().port();
    let _relay = start(Type::DGRAM, Protocol::UDP, None, port).unwrap();
    let client = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).await.unwrap();
    client.connect((Ipv6Addr::LOCALHOST, port)).await.unwrap();
    let mut datagram = [0; 16];
    for question in ["one", "two"] {
        client.send(question.as_bytes()).await.unwrap();
        let (length, from) = server.recv_from(&mut datagram).await.unwrap();
        assert_eq!(&datagram[..length], question.as_bytes());
        server.send_to(b"answer", from).await.unwrap();
        assert_eq!(client.recv(&mut datagram).await.unwrap(), 6);
    }
}

#[tokio::test]
async fn a_port_can_be_taken_again_at_once() {
    let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = server.local_addr().unwrap().port();
    let first = start(Type::STREAM, Protocol::TCP, None, port).unwrap();
    drop(first);
    start(Type::STREAM, Protocol::TCP, None, port).unwrap();
}
