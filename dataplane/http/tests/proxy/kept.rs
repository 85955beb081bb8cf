//! Connections of HTTP/1.1 to a task, which the tests play byte by byte.
use crate::{clients::*, fixture::*};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep, timeout},
};

const GET: &str = "GET / HTTP/1.1\r\nHost: app.test\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: app.test\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\n";

async fn say(stream: &mut TcpStream, text: &str) {
    timeout(PATIENCE, stream.write_all(text.as_bytes())).await.unwrap().unwrap();
}

async fn hear(stream: &mut TcpStream, count: usize) -> String {
    let mut bytes = vec![0; count];
    timeout(PATIENCE, stream.read_exact(&mut bytes)).await.unwrap().unwrap();
    String::from_utf8(bytes).unwrap()
}

/// The task's end of a new connection, after the head of its first request.
async fn accept(listener: &TcpListener) -> TcpStream {
    let (mut stream, _) = timeout(PATIENCE, listener.accept()).await.unwrap().unwrap();
    head(&mut stream).await;
    stream
}

/// Sends the start of a request. Returns both ends when the task has its head.
async fn begin(request: &str) -> (Fixture, TcpListener, TcpStream, TcpStream) {
    let task = Task::deaf();
    let (listener, f) = (task.bind().await, Fixture::new(&[&task]).await);
    let mut client = tcp(f.at).await;
    say(&mut client, request).await;
    let server = accept(&listener).await;
    (f, listener, client, server)
}

#[tokio::test]
async fn a_connection_that_the_task_has_closed_or_spoken_on_unasked_is_not_used_again() {
    let (_f, listener, mut client, mut server) = begin(GET).await;
    let (right, forged) = ("HTTP/1.1 204 Mine\r\n\r\n", "HTTP/1.1 204 Forged\r\n\r\n");
    for (at_once, later) in [(forged, Some("")), ("", Some(forged)), ("", None)] {
        say(&mut server, &format!("{right}{at_once}")).await;
        assert!(head(&mut client).await.starts_with("HTTP/1.1 204 Mine"));
        match later {
            Some(text) => say(&mut server, text).await,
            None => server.shutdown().await.unwrap(),
        }
        sleep(100 * MS).await;
        say(&mut client, &format!("{POST}\r\n")).await;
        server = accept(&listener).await;
    }
}

#[tokio::test]
async fn a_response_that_stops_within_its_body_reaches_the_client_without_an_end() {
    for start in
        ["Content-Length: 9\r\n\r\nab", "Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\nx\r\n"]
    {
        let (_f, _, mut client, mut server) = begin(GET).await;
        say(&mut server, &format!("{OK}{start}")).await;
        drop(server);
        let got = rest(&mut client).await;
        assert!(got.starts_with(OK) && got.trim_end().ends_with("ab"), "{got}");
    }
}

#[tokio::test]
async fn a_task_that_answers_first_still_gets_the_body() {
    let (_f, _, mut client, mut server) =
        begin(&format!("{POST}Content-Length: 4\r\n\r\nab")).await;
    say(&mut server, "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n").await;
    assert!(head(&mut client).await.starts_with("HTTP/1.1 204"));
    say(&mut client, "cd").await;
    assert_eq!(hear(&mut server, 4).await, "abcd");
}

#[tokio::test]
async fn a_task_that_refuses_a_body_without_reading_it_is_heard() {
    let (_f, _, mut client, mut server) =
        begin(&format!("{POST}Content-Length: 1000000000\r\n\r\n")).await;
    while timeout(200 * MS, client.write(&[0; 1 << 16])).await.is_ok() {}
    say(&mut server, "HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n").await;
    drop(server);
    assert!(head(&mut client).await.starts_with("HTTP/1.1 413"));
}

#[tokio::test]
async fn a_body_goes_on_while_the_client_does_not_read_the_response() {
    let (_f, _, mut client, mut server) = begin(&format!("{POST}Content-Length: 2\r\n\r\n")).await;
    say(&mut server, &format!("{OK}\r\n")).await;
    while timeout(200 * MS, server.write(&[0; 1 << 16])).await.is_ok() {}
    say(&mut client, "ab").await;
    assert_eq!(hear(&mut server, 2).await, "ab");
}

#[tokio::test]
async fn trailers_pass_in_both_directions() {
    let (chunked, end) =
        ("Transfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n", "0\r\nX-Sum: 1\r\n\r\n");
    let (_f, _, mut client, mut server) =
        begin(&format!("{POST}TE: trailers\r\n{chunked}{end}")).await;
    assert_eq!(hear(&mut server, end.len()).await, end);
    say(&mut server, &format!("{OK}{chunked}{end}")).await;
    head(&mut client).await;
    assert_eq!(hear(&mut client, end.len()).await, end);
}

#[tokio::test]
async fn bytes_that_come_with_a_switch_of_protocols_are_passed_on() {
    let switch = "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let (_f, _, mut client, mut server) =
        begin(&format!("{}{switch}", &GET[..GET.len() - 2])).await;
    say(&mut server, &format!("HTTP/1.1 101 Switching Protocols\r\n{switch}hello")).await;
    assert!(head(&mut client).await.starts_with("HTTP/1.1 101"));
    assert_eq!(hear(&mut client, 5).await, "hello");
}

const EXPECTS: &str = "Expect: 100-continue\r\nContent-Length: 2\r\n\r\n";

#[tokio::test]
async fn a_task_can_refuse_a_body_before_the_client_is_asked_for_it() {
    let (_f, _, mut client, mut server) = begin(&format!("{POST}{EXPECTS}")).await;
    say(&mut server, "HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n").await;
    let got = rest(&mut client).await;
    assert!(got.starts_with("HTTP/1.1 413") && got.contains("Connection: close"), "{got}");
    assert_eq!(rest(&mut server).await, "");
}

/// curl 7.88 discards a response that it reads together with the reset of its stream.
#[tokio::test]
async fn the_stream_of_a_refused_upload_is_reset_without_an_error_and_only_after_a_pause() {
    const DATA: u8 = 0;
    const RESET: u8 = 3;
    let fields = [
        (":method", "PUT"),
        (":scheme", "http"),
        (":authority", "app.test"),
        (":path", "/"),
        ("expect", "100-continue"),
    ];
    // Literals without compression, in a HEADERS frame that leaves stream 1 open (RFC 7541, 6.2.2).
    let sized = |text: &str| format!("{}{text}", char::from(text.len() as u8));
    let block = fields.map(|(name, value)| format!("\0{}{}", sized(name), sized(value))).concat();
    let start = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let length = char::from(block.len() as u8);
    let (f, _, mut client, mut server) =
        begin(&format!("{start}\0\0{length}\x01\x04\0\0\0\x01{block}")).await;

    let refused_at = Instant::now();
    say(&mut server, "HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\n\r\nno").await;
    let mut body = Vec::new();
    let reason = loop {
        let mut head = [0; 9];
        timeout(PATIENCE, client.read_exact(&mut head)).await.unwrap().unwrap();
        let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
        timeout(PATIENCE, client.read_exact(&mut payload)).await.unwrap().unwrap();
        match head[3] {
            DATA => body.extend(payload),
            RESET => break payload,
            _ => {}
        }
    };
    assert_eq!(body, b"no");
    assert_eq!(reason, [0; 4]);
    assert!(refused_at.elapsed() >= 250 * MS, "{:?}", refused_at.elapsed());
    let warning = first_log_line(&f, "cannot send 100 Continue").await;
    assert!(warning.contains("app.test") && warning.contains("use HTTP/1.1"), "{warning}");
}

#[tokio::test]
async fn the_client_is_asked_for_its_body_whether_the_task_asks_or_is_silent() {
    for said in ["HTTP/1.1 100 Continue\r\n\r\n", ""] {
        let (_f, _, mut client, mut server) = begin(&format!("{POST}{EXPECTS}")).await;
        say(&mut server, said).await;
        assert!(head(&mut client).await.starts_with("HTTP/1.1 100"));
        say(&mut client, "ab").await;
        assert_eq!(hear(&mut server, 2).await, "ab");
    }
}

#[tokio::test]
async fn a_task_that_switches_protocols_before_the_body_gets_that_first() {
    let switch = "Connection: Upgrade\r\nUpgrade: tcp\r\n\r\n";
    let (_f, _, mut client, mut server) =
        begin(&format!("{POST}Content-Length: 2\r\n{switch}")).await;
    say(&mut server, &format!("HTTP/1.1 101 UPGRADED\r\n{switch}hello")).await;
    sleep(100 * MS).await;
    say(&mut client, "{}more").await;
    assert!(head(&mut client).await.starts_with("HTTP/1.1 101"));
    assert_eq!([hear(&mut client, 5).await, hear(&mut server, 6).await], ["hello", "{}more"]);
}

fn log_lines(fixture: &Fixture, text: &str) -> Vec<String> {
    let log = std::fs::read_to_string(&fixture.launch.log).unwrap();
    log.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

async fn first_log_line(fixture: &Fixture, text: &str) -> String {
    let written = async {
        while log_lines(fixture, text).is_empty() {
            sleep(10 * MS).await;
        }
    };
    timeout(PATIENCE, written).await.unwrap();
    log_lines(fixture, text).remove(0)
}

#[tokio::test]
async fn the_log_says_once_why_the_responses_of_a_task_are_rejected() {
    const WARNING: &str = "rejected a response";
    let chunked = "Transfer-Encoding: chunked\r\n";
    for (response, reason) in [
        (format!("{OK}{chunked}{chunked}\r\n0\r\n\r\n"), "Transfer-Encoding is repeated"),
        (format!("{OK}Content-Length: 1, 2\r\n\r\n"), "length is unclear"),
        (format!("{OK}Two Words: a\r\n\r\n"), "headers is invalid"),
        ("HTTP/1.1 101 Switching\r\nUpgrade: tcp\r\n\r\n".to_owned(), "not asked for"),
    ] {
        let post = format!("{POST}Content-Length: 0\r\n\r\n");
        let (f, listener, mut client, mut server) = begin(&post).await;
        say(&mut server, &response).await;
        assert!(head(&mut client).await.starts_with("HTTP/1.1 502"));
        hear(&mut client, "Bad Gateway".len()).await;
        let warning = first_log_line(&f, WARNING).await;
        assert!(warning.contains(reason) && warning.contains("app"), "{warning}");

        say(&mut client, &post).await;
        say(&mut accept(&listener).await, &response).await;
        assert!(head(&mut client).await.starts_with("HTTP/1.1 502"));
        assert_eq!(log_lines(&f, WARNING).len(), 1);
    }
}

#[tokio::test]
async fn a_response_may_have_hundreds_of_headers() {
    let (_f, _, mut client, mut server) = begin(GET).await;
    say(&mut server, &format!("{OK}{}\r\n", "Set-Cookie: a=b\r\n".repeat(300))).await;
    assert_eq!(head(&mut client).await.matches("Set-Cookie").count(), 300);
}
