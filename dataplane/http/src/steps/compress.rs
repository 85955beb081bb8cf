//! Compression of responses, by gzip or zstd. What a task has sent is passed on when it pauses.
use super::buffering::Ahead;
use crate::{
    body::{Body, BodyError, Polled, plain},
    cores::headers,
    worker::Worker,
};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header::*, request::Parts};
use hyper::body::{Body as HttpBody, Frame};
use std::{
    io::{self, Write},
    mem,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
    time::Duration,
};

/// Responses that one worker compresses at a time, with under 1 MB each. Further ones stay plain.
const MAX_COMPRESSING: usize = 128;
/// For a response of unknown length to show whether it is short.
const PATIENCE: Duration = Duration::from_millis(50);
/// Bytes that are read ahead for that.
const MAX_AHEAD: u64 = 64 << 10;
const GZIP_LEVEL: u32 = 4;
const ZSTD_LEVEL: i32 = 1;
const ZSTD_WINDOW_LOG: u32 = 17;

pub(crate) struct Compress {
    pub(super) min_bytes: u64,
    pub(super) excluded: Vec<String>,
    pub(super) included: Vec<String>,
    pub(super) codings: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Coding {
    Gzip,
    Zstd,
}

impl Compress {
    /// The coding that the client likes best. Among equals it is the first of `codings`.
    pub(super) fn coding(&self, head: &Parts) -> Option<Coding> {
        if head.method == Method::HEAD || self.excludes(&head.headers) {
            return None;
        }
        let offers = headers::list(&head.headers, ACCEPT_ENCODING).filter_map(|entry| {
            let (name, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
            let weight = (weight.trim().strip_prefix("q=")?.parse::<f32>().ok()? * 1000.0) as u32;
            let own = |place: usize| {
                let is_zstd = self.codings.get(place)? == "zstd";
                Some(if is_zstd { Coding::Zstd } else { Coding::Gzip })
            };
            let (rank, coding) = match &*name.trim().to_ascii_lowercase() {
                "identity" => (0, None),
                "*" => (1, own(0)),
                name => {
                    let place = self.codings.iter().position(|coding| coding == name)?;
                    (usize::MAX - place, own(place))
                }
            };
            (weight > 0).then_some(((weight, rank), coding))
        });
        offers.max_by_key(|(order, _)| *order)?.1
    }

    fn excludes(&self, headers: &HeaderMap) -> bool {
        let kind = media_type(headers);
        kind.starts_with("application/grpc")
            || kind == "text/event-stream"
            || self.excluded.iter().any(|excluded| excluded.eq_ignore_ascii_case(kind))
    }

    pub(super) async fn apply(
        &self,
        worker: &Worker,
        coding: Coding,
        response: &mut Response<Body>,
    ) {
        let all = response.headers_mut();
        if !headers::list(all, VARY).any(|name| name.eq_ignore_ascii_case("accept-encoding")) {
            all.append(VARY, HeaderValue::from_static("Accept-Encoding"));
        }
        let is_included = |kind: &String| kind.eq_ignore_ascii_case(media_type(all));
        if all.contains_key(CONTENT_ENCODING)
            || !(self.included.is_empty() || self.included.iter().any(is_included))
            || all.contains_key(CONTENT_RANGE)
            || self.excludes(all)
        {
            return;
        }
        if response.body().size_hint().exact().is_none() {
            let mut ahead = Ahead::new(response.body_mut(), u64::MAX);
            let filled = tokio::time::timeout(PATIENCE, ahead.fill(self.min_bytes.min(MAX_AHEAD)));
            if let Ok(Err(_)) = filled.await {
                return *response = plain(StatusCode::BAD_GATEWAY);
            }
            *response.body_mut() = Body::Other(Box::new(ahead));
        }
        let is_short =
            response.body().size_hint().exact().is_some_and(|n| n < self.min_bytes.max(1));
        if is_short || Rc::strong_count(&worker.compressing) > MAX_COMPRESSING {
            return;
        }
        let Ok((name, encoder)) = Encoder::new(coding) else { return };
        let all = response.headers_mut();
        all.remove(CONTENT_LENGTH);
        all.remove(ACCEPT_RANGES);
        all.insert(CONTENT_ENCODING, HeaderValue::from_static(name));
        let plain = mem::replace(response.body_mut(), Body::EMPTY);
        *response.body_mut() = Body::Other(Box::new(Compressed {
            plain,
            encoder: Some(encoder),
            has_unflushed: false,
            trailers: None,
            _place: worker.compressing.clone(),
        }));
    }
}

fn media_type(headers: &HeaderMap) -> &str {
    headers::text(headers, CONTENT_TYPE).split(';').next().unwrap_or_default().trim()
}

enum Encoder {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    fn new(coding: Coding) -> io::Result<(&'static str, Encoder)> {
        if coding == Coding::Gzip {
            let encoder = GzEncoder::new(Vec::new(), Compression::new(GZIP_LEVEL));
            return Ok(("gzip", Encoder::Gzip(Box::new(encoder))));
        }
        let mut encoder = zstd::Encoder::new(Vec::new(), ZSTD_LEVEL)?;
        encoder.window_log(ZSTD_WINDOW_LOG)?;
        Ok(("zstd", Encoder::Zstd(encoder)))
    }

    /// Writes, or flushes if there is no data. Returns what has come out.
    fn feed(&mut self, data: Option<&[u8]>) -> io::Result<Vec<u8>> {
        let feed = |writer: &mut dyn Write| match data {
            Some(data) => writer.write_all(data),
            None => writer.flush(),
        };
        match self {
            Encoder::Gzip(encoder) => feed(encoder).map(|()| mem::take(encoder.get_mut())),
            Encoder::Zstd(encoder) => feed(encoder).map(|()| mem::take(encoder.get_mut())),
        }
    }

    fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Encoder::Gzip(encoder) => encoder.finish(),
            Encoder::Zstd(encoder) => encoder.finish(),
        }
    }
}

struct Compressed {
    plain: Body,
    /// `None` after the end.
    encoder: Option<Encoder>,
    has_unflushed: bool,
    trailers: Option<Frame<Bytes>>,
    _place: Rc<()>,
}

impl HttpBody for Compressed {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let this = self.get_mut();
        while let Some(encoder) = &mut this.encoder {
            let output = match this.plain.poll(context)?.map(|frame| frame.map(Frame::into_data)) {
                Poll::Pending if mem::take(&mut this.has_unflushed) => encoder.feed(None),
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(Ok(data))) => {
                    this.has_unflushed = true;
                    encoder.feed(Some(&data))
                }
                Poll::Ready(end) => {
                    this.trailers = end.and_then(Result::err);
                    this.encoder.take().map_or(Ok(Vec::new()), Encoder::finish)
                }
            };
            let output = output.map_err(BodyError::from)?;
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
        Poll::Ready(this.trailers.take().map(Ok))
    }
}
