use super::*;
use tokio::io::AsyncWriteExt;

/// What the library reads if the client's bytes arrive in pieces of this length.
fn read(sent: &[u8], piece: usize) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let pieces = sent.chunks(piece).map(<[u8]>::to_vec);
    let mut connection = Pieces(pieces.collect());
    runtime.block_on(async {
        let mut out = Vec::new();
        Heads::new(&mut connection, Arc::default()).read_to_end(&mut out).await.unwrap();
        String::from_utf8(out).unwrap()
    })
}

/// A reader that gives one piece at a time.
struct Pieces(std::collections::VecDeque<Vec<u8>>);

impl AsyncRead for Pieces {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(mut piece) = self.0.pop_front() {
            let rest = piece.split_off(piece.len().min(buf.remaining()));
            buf.put_slice(&piece);
            if !rest.is_empty() {
                self.0.push_front(rest);
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[test]
fn json_in_a_query_goes_on_in_a_header_and_bodies_are_left_alone() {
    let body = "GET /?{\"a\"} HTTP/1.1\r\n\r\n";
    let sent = format!(
        "GET /c/json?filters={{\"health\":[\"x\"]}} HTTP/1.1\r\nHost: x\r\n\r\n\
         POST /a?b=1 HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}\
         POST /b HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n\
         {:x};x=y\r\n{body}\r\n0\r\nT: {{\"\r\n\r\n\
         GET /c?{{\"d\"}} HTTP/1.1\r\n\r\n\
         POST /up HTTP/1.1\r\nUpgrade: tcp\r\nContent-Length: 2\r\n\r\n{{}}{body}{body}",
        body.len(),
        body.len(),
    );
    let expected = sent
        .replacen(
            "/c/json?filters={\"health\":[\"x\"]} HTTP/1.1\r\n",
            "/c/json HTTP/1.1\r\nshoal-query: filters={\"health\":[\"x\"]}\r\n",
            1,
        )
        .replacen("/c?{\"d\"} HTTP/1.1\r\n", "/c HTTP/1.1\r\nshoal-query: {\"d\"}\r\n", 1);
    for piece in 1..sent.len() {
        assert_eq!(read(sent.as_bytes(), piece), expected, "in pieces of {piece}");
    }
}

#[test]
fn a_session_without_an_upgrade_is_answered_on_the_bare_connection() {
    let attach = "POST /v1.44/containers/web/attach?stdin=1 HTTP/1.1\r\n";
    let rest = "Content-Length: 2\r\n\r\n{}";
    let marked = format!("{attach}shoal-session: 1\r\nupgrade: tcp\r\n{rest}");
    assert_eq!(read(format!("{attach}{rest}").as_bytes(), 7), marked);
    for same in [
        format!("{attach}Upgrade: tcp\r\n\r\n"),
        "POST /containers/web/attach?stdout=1 HTTP/1.1\r\n\r\n".to_owned(),
        "POST /containers/web/start?stdin HTTP/1.1\r\n\r\n".to_owned(),
        "GET /containers/web/attach?stdin=1 HTTP/1.1\r\n\r\n".to_owned(),
        "POST /exec/1/start HTTP/1.0\r\n\r\n".to_owned(),
    ] {
        assert_eq!(read(same.as_bytes(), 7), same);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let sent = runtime.block_on(async {
        let (server, mut client) = tokio::io::duplex(1_000);
        let mut heads = Heads::new(server, Arc::default());
        for _ in 0..2 {
            heads.write_all(SESSION_HEAD).await.unwrap();
        }
        drop(heads);
        let mut sent = String::new();
        client.read_to_string(&mut sent).await.unwrap();
        sent
    });
    // The second one is output of the session.
    assert_eq!(sent, "HTTP/1.1 200 Hijacked\r\nHTTP/1.1 101 Hijacked\r\n");
}

#[test]
fn a_long_query_goes_on_in_a_header_and_a_head_without_end_as_it_is() {
    let long = "a".repeat(900 << 10);
    let sent = format!("POST /s/update?version=3&x={long} HTTP/1.1\r\nHost: x\r\n\r\n");
    let expected =
        format!("POST /s/update HTTP/1.1\r\nshoal-query: version=3&x={long}\r\nHost: x\r\n\r\n");
    assert!(read(sent.as_bytes(), 5_000) == expected);
    let endless = "x".repeat(MAX_HEAD + 50_000);
    assert!(read(endless.as_bytes(), 5_000) == endless);
    for short in ["", "GET", "GET / HTTP/1.1\r\n", "\r\n\r\n", "GET /?\"\r\n\r\n"] {
        assert_eq!(read(short.as_bytes(), 2), short);
    }
}

#[test]
fn a_lone_line_feed_in_a_trailer_ends_the_connection() {
    let start = "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n";
    let sent = format!("{start}\nGET / HTTP/1.1\r\n\r\n");
    for piece in 1..sent.len() {
        assert_eq!(read(sent.as_bytes(), piece), start);
    }
}
