//! The body of a request, which can be sent again as long as its start is kept.
use crate::body::{Body, BodyError, Polled};
use bytes::Bytes;
use http::StatusCode;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::{
    cell::RefCell,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// Bytes and frames that are kept, since a server of HTTP/2 may refuse a stream after its start, and for
/// retries by label.
const MAX_KEPT: (usize, usize) = (64 << 10, 32);

pub(super) struct Replay(Option<Rc<RefCell<Source>>>);

struct Source {
    rest: Body,
    has_ended: bool,
    kept: Vec<Bytes>,
    keeps: bool,
    is_whole: bool,
    /// Only the latest reader may read.
    readers: u32,
    fault: Option<StatusCode>,
    /// Whether the client owes the next frame.
    is_awaited: bool,
    /// When the last frame came. `None` if nobody wants to know.
    moved: Option<Instant>,
}

impl Replay {
    pub(super) fn new(rest: Body) -> Replay {
        Replay((!rest.is_end_stream()).then(|| {
            Rc::new(RefCell::new(Source {
                rest,
                has_ended: false,
                kept: Vec::new(),
                keeps: false,
                is_whole: true,
                readers: 0,
                fault: None,
                is_awaited: false,
                moved: None,
            }))
        }))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether a new reader would get all of it.
    pub(super) fn is_whole(&self) -> bool {
        self.0.as_ref().is_none_or(|source| source.borrow().is_whole)
    }

    /// The answer to the client, if it is the body that has failed.
    pub(super) fn fault(&self) -> Option<StatusCode> {
        self.0.as_ref()?.borrow().fault
    }

    pub(super) fn reader(&self, keeps: bool) -> Body {
        let Some(shared) = &self.0 else { return Body::EMPTY };
        let mut source = shared.borrow_mut();
        source.keeps = keeps;
        source.readers += 1;
        Body::Other(Box::new(Reader { source: shared.clone(), number: source.readers, next: 0 }))
    }

    /// Returns when the server has had this time since the last that it could be sent.
    pub(super) async fn overdue(&self, limit: Duration) {
        let mut since = Instant::now();
        if let Some(source) = &self.0 {
            source.borrow_mut().moved = Some(since);
        }
        loop {
            sleep_until(since + limit).await;
            let Some(source) = self.0.as_ref().map(|source| source.borrow()) else { return };
            match source.moved.filter(|moved| *moved > since) {
                _ if source.is_awaited => since = Instant::now(),
                Some(moved) => since = moved,
                None => return,
            }
        }
    }

    /// There will be no further reader.
    pub(super) fn forget(&self) {
        if let Some(source) = &self.0 {
            source.borrow_mut().keeps = false;
        }
    }
}

struct Reader {
    source: Rc<RefCell<Source>>,
    number: u32,
    /// Index into the kept frames.
    next: usize,
}

impl HttpBody for Reader {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        let this = self.get_mut();
        let source = &mut *this.source.borrow_mut();
        if source.readers != this.number {
            return Poll::Ready(Some(Err(BodyError::Moved)));
        }
        if let Some(kept) = source.kept.get(this.next) {
            this.next += 1;
            return Poll::Ready(Some(Ok(Frame::data(kept.clone()))));
        }
        source.is_awaited = true;
        let frame = if source.has_ended { None } else { ready!(source.rest.poll(context)) };
        (source.is_awaited, source.moved) = (false, source.moved.map(|_| Instant::now()));
        let has_room = |data: &Bytes| {
            let bytes = data.len() + source.kept.iter().map(Bytes::len).sum::<usize>();
            source.keeps && source.is_whole && bytes <= MAX_KEPT.0 && source.kept.len() < MAX_KEPT.1
        };
        match frame.as_ref().map(|frame| frame.as_ref().map(Frame::data_ref)) {
            None => source.has_ended = true,
            Some(Ok(Some(data))) if has_room(data) => source.kept.push(data.clone()),
            Some(Ok(_)) => (source.is_whole, source.kept) = (false, Vec::new()),
            Some(Err(BodyError::TooLarge)) => source.fault = Some(StatusCode::PAYLOAD_TOO_LARGE),
            Some(Err(_)) => source.fault = Some(StatusCode::BAD_REQUEST),
        }
        this.next = source.kept.len();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let source = self.source.borrow();
        source.readers == self.number
            && self.next >= source.kept.len()
            && source.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let source = self.source.borrow();
        let kept: usize = source.kept.iter().skip(self.next).map(Bytes::len).sum();
        let exact = source.rest.size_hint().exact();
        exact.map(|rest| SizeHint::with_exact(rest + kept as u64)).unwrap_or_default()
    }
}
