use super::{ScrapeError::*, *};
use futures_util::TryStreamExt as _;
use shoal_common::spawn;
use std::future::{pending, ready};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, duplex},
    time::sleep,
};

const OK: &str = "HTTP/1.1 200 OK\r\n\r\nup 1\n";

/// What the server does after its reply.
enum Then {
    Close,
    Hang,
    Flood,
}

fn start(reply: &'static str, then: Then) -> Reader {
    let (client, mut server) = duplex(MAX_BUFFER_BYTES);
    spawn(async move {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(server.read_u8().await.unwrap());
        }
        server.write_all(reply.as_bytes()).await.unwrap();
        match then {
            Then::Close => {}
            Then::Hang => pending().await,
            Then::Flood => while server.write_all(&[b'a'; 8192]).await.is_ok() {},
        }
    });
    let (mut writer, reader) = channel();
    spawn(async move {
        let endpoint = "80".parse().unwrap();
        let result = writer.fetch(ready(Ok(client)), &endpoint, &HeaderMap::new()).await;
        writer.finish(result);
    });
    reader
}

async fn read(reader: Reader) -> Result<Vec<u8>, ScrapeError> {
    let chunks: Vec<Bytes> = reader.response().await?.into_body().try_collect().await?;
    Ok(chunks.concat())
}

#[tokio::test(start_paused = true)]
async fn a_complete_page_is_passed_on() {
    assert_eq!(read(start(OK, Then::Close)).await.unwrap(), b"up 1\n");
    let kept_alive = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nup 1\n";
    assert_eq!(read(start(kept_alive, Then::Hang)).await.unwrap(), b"up 1\n");
}

#[tokio::test(start_paused = true)]
async fn each_bad_response_fails_with_its_cause() {
    let late = Timeout(Duration::from_secs(9));
    let large = TooLarge(MAX_PAGE_BYTES);
    for (reply, then, error) in [
        ("", Then::Hang, late.clone()),
        (OK, Then::Hang, late),
        (OK, Then::Flood, large.clone()),
        ("HTTP/1.1 200 OK\r\nContent-Length: 9000000000\r\n\r\n", Then::Hang, large),
        ("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nup 1\n", Then::Close, Malformed),
        ("HTTP/1.1 200 OK\r\nEndless: ", Then::Flood, Malformed),
        ("-ERR unknown command\r\n", Then::Hang, Malformed),
        ("HTTP/1.1 302 Found\r\nLocation: /other\r\n\r\n", Then::Close, Redirect),
        ("HTTP/1.1 404 Not Found\r\n\r\n", Then::Flood, Status(404)),
        ("HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\n\r\n", Then::Close, Compressed),
    ] {
        assert_eq!(read(start(reply, then)).await.err(), Some(error), "{reply}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_ends_the_scrape_without_blaming_the_task() {
    let reader = start(OK, Then::Flood);
    sleep(DEFAULT_TIMEOUT).await;
    assert_eq!(read(reader).await.err(), Some(Abandoned));
}

#[test]
fn the_task_gets_the_accepted_formats_but_no_credentials() {
    let mut headers = HeaderMap::new();
    headers.insert(ACCEPT, HeaderValue::from_static("text/plain"));
    headers.insert("authorization", HeaderValue::from_static("Bearer secret"));
    let endpoint = "80//-._~%!$&'()*+,;=:@?-._~%!$&'()*+,;=:@/?".parse().unwrap();
    let request = request(&endpoint, &headers, MIN_TIMEOUT);
    assert_eq!(request.uri().host(), None);
    assert_eq!(request.headers()[ACCEPT], "text/plain");
    assert!(!request.headers().contains_key("authorization"));
}

#[test]
fn a_client_chooses_the_timeout_within_limits() {
    for (seconds, millis) in [("20", 18_000), ("0", 900), ("1e9", 54_000), ("NaN", 9_000)] {
        let mut headers = HeaderMap::new();
        headers.insert(TIMEOUT_HEADER, HeaderValue::from_static(seconds));
        assert_eq!(time_limit(&headers).as_millis(), millis);
    }
}
