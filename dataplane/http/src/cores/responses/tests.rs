use super::*;
use crate::cores::cases::config;
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use proptest::{collection::vec, prelude::*, sample::select};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[derive(PartialEq, Debug, Default)]
struct Read {
    status: u16,
    headers: HeaderMap,
    body: Vec<u8>,
    trailers: HeaderMap,
    is_last: bool,
    /// What belongs to no response.
    rest: Vec<u8>,
}

/// Reads what comes in pieces of this size before the connection is closed. `None`: it is cut off.
fn read(all: &[u8], piece: usize) -> Result<Option<Read>, Malformed> {
    let (mut reader, mut input, mut read) = (Reader::default(), Bytes::new(), Read::default());
    for piece in all.chunks(piece) {
        input = [&input, piece].concat().into();
        if read.status == 0 {
            let Some(head) = reader.head(&mut input, false)? else { continue };
            (read.status, read.headers) = (head.status().as_u16(), head.headers().clone());
        }
        while let Some(frame) = reader.body(&mut input)? {
            read.body.extend(frame.data_ref().into_iter().flatten());
            read.trailers.extend(frame.into_trailers().unwrap_or_default());
        }
    }
    (read.is_last, read.rest) = (reader.is_last(), input.into());
    Ok((read.status != 0 && reader.handle_close()).then_some(read))
}

fn of(text: &str) -> Result<Option<Read>, Malformed> {
    let text = format!("HTTP/1.{}", text.replace('|', "\r\n"));
    assert_eq!(read(text.as_bytes(), 1 + text.len() / 100), read(text.as_bytes(), usize::MAX));
    read(text.as_bytes(), usize::MAX)
}

const CHUNKED: &str = "1 200 OK|Transfer-Encoding: Chunked||";

#[test]
fn a_body_ends_where_its_head_says() {
    for (text, body, rest, is_last) in [
        ("1 200 OK|Content-Length: 2||abc", "ab", "c", false),
        ("1 200|Content-Length: 2, 2|content-length: 02||ab", "ab", "", false),
        ("1 200 OK|Content-Length: 0|Connection: x, Close||", "", "", true),
        ("1 200 OK||abc", "abc", "", true),
        ("0 200 OK|Content-Length: 1||a", "a", "", true),
        ("0 200 OK|Content-Length: 1|Connection: Keep-Alive||a", "a", "", false),
        ("1 304 Not Modified|Content-Length: 2||ab", "", "ab", false),
        ("1 204 No Content|Transfer-Encoding: chunked||0||", "", "0\r\n\r\n", false),
        ("1 101 Switching Protocols||ab", "", "ab", true),
        ("1 100 Continue||HTTP/1.1 103 Hints|Link: a||HTTP/1.1 204 None||", "", "", false),
        (&format!("{CHUNKED}1 ;a=b|a|0A|0123456789|0||c"), "a0123456789", "c", false),
        ("1 200 OK|Content-Length: 1|Transfer-Encoding: chunked||2|ab|0||", "ab", "", true),
    ] {
        let read = of(text).unwrap().unwrap();
        let expected = (body.as_bytes(), rest.as_bytes(), is_last);
        assert_eq!((&*read.body, &*read.rest, read.is_last), expected, "{text}");
    }
    assert_eq!(of(&format!("{CHUNKED}0|X-Sum: 1||")).unwrap().unwrap().trailers["x-sum"], "1");
}

#[test]
fn what_is_cut_off_has_no_end() {
    for text in ["1 200 OK|", "1 200 OK|Content-Length: 2||a", &format!("{CHUNKED}1|a|0|")] {
        assert_eq!(of(text), Ok(None), "{text}");
    }
}

#[test]
fn what_has_two_readings_or_no_bound_is_an_error() {
    let long = "a".repeat(MAX_HEAD);
    for (text, error) in [
        ("1 200 OK|Content-Length: 1|Content-Length: 2||", Malformed::Length),
        ("1 200 OK|Content-Length: +1||", Malformed::Length),
        ("1 200 OK|Content-Length:||", Malformed::Length),
        ("1 200 OK|Content-Length: 18446744073709551615||", Malformed::Length),
        ("1 200 OK|Content-Length : 1||", Malformed::Syntax),
        ("1 200 OK|A: b| c||", Malformed::Syntax),
        ("1 099 Low||", Malformed::Syntax),
        ("1 200 OK|Transfer-Encoding: gzip, chunked||", Malformed::Coding),
        ("1 200 OK|Transfer-Encoding: chunked|Transfer-Encoding: chunked||", Malformed::Coding),
        ("0 200 OK|Transfer-Encoding: chunked||", Malformed::Coding),
        (&format!("{CHUNKED}|"), Malformed::Length),
        (&format!("{CHUNKED}1\na|"), Malformed::Length),
        (&format!("{CHUNKED}1;a\rb|"), Malformed::Length),
        (&format!("{CHUNKED}1|ab|"), Malformed::Length),
        (&format!("{CHUNKED}10000000000000001|"), Malformed::Length),
        (&format!("{CHUNKED}0|A: b\n\n|"), Malformed::Syntax),
        (&format!("{CHUNKED}1;{long}|"), Malformed::TooLarge),
        (&format!("{CHUNKED}0|A: {long}||"), Malformed::TooLarge),
        (&format!("1 200 OK|A: {long}||"), Malformed::TooLarge),
        (&format!("1 200 OK|{}|", "A: b|".repeat(MAX_FIELDS + 1)), Malformed::TooLarge),
    ] {
        assert_eq!(of(text), Err(error), "{text:.80}");
    }
}

/// Responses that are mostly right, with a few bytes changed.
fn responses() -> impl Strategy<Value = Vec<u8>> {
    let starts = ["1 200 OK", "1 200 OK", "0 200", "1 304 x", "1 100 y||HTTP/1.1 500 z"];
    let fields = [
        "Content-Length: 3",
        "Content-Length: 12, 12",
        "Transfer-Encoding: chunked",
        "Transfer-Encoding: chunked",
        "Connection: close",
        "A:",
    ];
    let parts = ["3|abc|", "a;x=y|0123456789|", "0||", "0|B: c||"];
    let changes = vec((any::<prop::sample::Index>(), select(&b"\r\n\t\0\xff :;,+-01fx"[..])), 0..3);
    let (fields, parts) = (vec(select(fields.to_vec()), 0..3), vec(select(parts.to_vec()), 0..5));
    (select(starts.to_vec()), fields, parts, changes).prop_map(|(start, fields, parts, changes)| {
        let fields: String = fields.iter().map(|field| format!("{field}|")).collect();
        let text = format!("HTTP/1.{start}|{fields}|{}", parts.concat());
        let mut bytes = text.replace('|', "\r\n").into_bytes();
        changes.into_iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = byte);
        bytes
    })
}

/// Status and body, as another implementation reads them.
async fn read_by_hyper(bytes: &[u8]) -> hyper::Result<(u16, Vec<u8>)> {
    let (ours, mut theirs) = tokio::io::duplex(MAX_HEAD);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(ours)).await?;
    let answer = async move {
        theirs.read_u8().await.unwrap();
        theirs.write_all(bytes).await.unwrap();
    };
    let ask = async move {
        let response = sender.send_request(http::Request::new(Empty::<Bytes>::new())).await?;
        Ok((response.status().as_u16(), response.collect().await?.to_bytes().into()))
    };
    tokio::join!(ask, answer, connection).0
}

proptest! {
    #![proptest_config(config(16))]

    #[test]
    fn the_pieces_in_which_a_response_comes_change_nothing(bytes in responses(), piece in 1..20usize) {
        // An error within a line that never ends may stay unnoticed.
        let whole = read(&bytes, usize::MAX).unwrap_or(None);
        prop_assert_eq!(read(&bytes, piece).unwrap_or(None), whole);
    }

    #[test]
    fn what_is_accepted_has_one_length_and_hyper_reads_the_same(bytes in responses()) {
        let Ok(Some(read)) = read(&bytes, usize::MAX) else { return Ok(()) };
        let lengths: Vec<_> = headers::list(&read.headers, CONTENT_LENGTH).collect();
        prop_assert!(lengths.len() <= 1 && !read.headers.contains_key(TRANSFER_ENCODING));
        if !matches!(read.status, 101 | 204 | 304) {
            prop_assert!(lengths.iter().all(|said| said.parse() == Ok(read.body.len())));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let theirs = runtime.block_on(read_by_hyper(&bytes)).map_err(|error| format!("{error:?}"));
        prop_assert_eq!(theirs, Ok((read.status, read.body)), "{}", bytes.escape_ascii());
    }
}
