//! A connection of HTTP/1.1 to a server. It has no task: whoever waits for the response, or reads its
//! body, does the reading and writing. Only a request's body that goes on after the head of the
//! response gets a task, so that neither direction waits for the other.
use super::{Failure, Io};
use crate::{
    body::{Body, BodyError, Polled},
    caller::Permit,
    cores::{
        requests::{Framing, Head},
        responses::Reader,
    },
    outbox::{SHORT, Stream},
};
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use http::{Method, Response, StatusCode};
use hyper::body::Body as _;
use std::{
    future::poll_fn,
    io,
    mem::{self, MaybeUninit},
    pin::{Pin, pin},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, ReadBuf},
    task::{JoinHandle, spawn_local, unconstrained},
    time::{Sleep, sleep, timeout},
};

/// Bytes that are read onto the stack and copied, so that a connection that waits has no buffer.
const SMALL_READ: usize = 8 << 10;
/// Bytes that are read at once while more than that keep coming.
const LARGE_READ: usize = 64 << 10;
/// Room for a usual head.
const HEAD: usize = 512;
/// No further part of a request's body is fetched while so many bytes wait to be written.
const GATHER: usize = 16 << 10;
/// For the rest of a request's body after the end of its response.
const LATE_UPLOAD: Duration = Duration::from_secs(60);

pub(crate) struct Connection {
    stream: Stream,
    reader: Reader,
    /// What has been read and not understood yet.
    input: Bytes,
    is_flowing: bool,
    /// Whether the last request was written to its end, was answered, and allows another.
    is_clean: bool,
    pub(super) has_withheld_body: bool,
    upload: Option<JoinHandle<Result<bool, BodyError>>>,
    /// It is told at the next poll, so that the client first gets what has come before it.
    error: Option<BodyError>,
    _permit: Option<Permit>,
}

impl Connection {
    pub(super) fn new(stream: Box<dyn Io>, permit: Option<Permit>) -> Box<Connection> {
        Box::new(Connection {
            stream: Stream::new(stream),
            reader: Reader::default(),
            input: Bytes::new(),
            is_flowing: false,
            is_clean: true,
            has_withheld_body: false,
            upload: None,
            error: None,
            _permit: permit,
        })
    }

    /// Returns the head of the response. After a failure, or if this is cancelled, the connection
    /// serves no other request.
    pub(crate) fn send<'a>(
        &'a mut self,
        head: &Head<'_>,
        body: Body,
    ) -> impl Future<Output = Result<Response<()>, Failure>> + use<'a> {
        let mut bytes = Vec::with_capacity(HEAD);
        let (is_kept, is_bodiless) = (head.write(&mut bytes), head.method == Method::HEAD);
        let body = (head.length != Some(0)).then(|| (body, head.framing()));
        let hold = head.patience.map(|time| Box::pin(sleep(time)));
        let mut upload = Some(Upload { bytes, sent: 0, body, is_new: true, hold });
        let (mut is_sent, mut switch) = (false, None::<Box<Response<()>>>);
        (self.is_clean, self.reader.has_continue) = (false, false);
        poll_fn(move |context| {
            if let Some(Poll::Ready(end)) = upload.as_mut().map(|u| u.poll(&self.stream, context)) {
                upload = None;
                is_sent = end.map_err(Failure::Request)?;
            }
            let response = match switch.take() {
                Some(response) => Poll::Ready(*response),
                None => self.poll_head(context, is_bodiless)?,
            };
            if let Some(held) = upload.as_mut().filter(|upload| upload.hold.is_some()) {
                self.has_withheld_body = !self.reader.has_continue
                    && matches!(&response, Poll::Ready(own) if own.status().as_u16() >= 300);
                if self.reader.has_continue || response.is_ready() {
                    held.hold = None;
                    context.waker().wake_by_ref();
                }
            }
            let response = ready!(response);
            // While the request is posted, the server has spoken before it was asked.
            if self.stream.is_posted() || self.has_withheld_body {
                upload = None;
            }
            if upload.is_some() && response.status() == StatusCode::SWITCHING_PROTOCOLS {
                // The other protocol begins after the body.
                switch = Some(Box::new(response));
                return Poll::Pending;
            }
            self.is_clean = is_kept && (is_sent || upload.is_some());
            if let Some(mut rest) = upload.take() {
                let stream = self.stream.clone();
                self.upload = Some(spawn_local(poll_fn(move |c| rest.poll(&stream, c))));
            }
            Poll::Ready(Ok(response))
        })
    }

    fn poll_head(
        &mut self,
        context: &mut Context<'_>,
        is_bodiless: bool,
    ) -> Poll<Result<Response<()>, Failure>> {
        loop {
            if !self.input.is_empty()
                && let Some(response) = self.reader.head(&mut self.input, is_bodiless)?
            {
                return Poll::Ready(Ok(response));
            }
            if ready!(self.poll_fill(context))? == 0 {
                return Poll::Ready(Err(Failure::Closed(io::ErrorKind::UnexpectedEof.into())));
            }
        }
    }

    pub(super) fn poll_body(&mut self, context: &mut Context<'_>) -> Polled {
        if let Some(error) = self.error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        match ready!(self.poll_frame(context)) {
            Some(Err(error)) => {
                (self.error, self.is_clean) = (Some(error), false);
                context.waker().wake_by_ref();
                Poll::Pending
            }
            other => Poll::Ready(other),
        }
    }

    fn poll_frame(&mut self, context: &mut Context<'_>) -> Polled {
        loop {
            if let Some(frame) = self.reader.body(&mut self.input)? {
                return Poll::Ready(Some(Ok(frame)));
            }
            if self.reader.has_ended() {
                return Poll::Ready(None);
            }
            self.check_upload(context)?;
            if ready!(self.poll_fill(context)).map_err(BodyError::Closed)? == 0
                && !self.reader.handle_close()
            {
                let error = BodyError::Closed(io::ErrorKind::UnexpectedEof.into());
                return Poll::Ready(Some(Err(error)));
            }
        }
    }

    fn check_upload(&mut self, context: &mut Context<'_>) -> Result<(), BodyError> {
        if let Some(Poll::Ready(end)) = self.upload.as_mut().map(|u| Pin::new(u).poll(context)) {
            self.upload = None;
            self.is_clean &= matches!(end, Ok(Ok(true)));
            end.unwrap_or(Ok(false))?;
        }
        Ok(())
    }

    /// Adds to the input. 0 is the end of the stream.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let stream = &mut *self.stream.io();
        let count = if self.is_flowing && self.input.is_empty() {
            let mut space = BytesMut::with_capacity(LARGE_READ);
            let count = ready!(pin!(stream.read_buf(&mut space)).poll(context))?;
            self.input = space.freeze();
            count
        } else {
            let mut space = [MaybeUninit::uninit(); SMALL_READ];
            let mut space = ReadBuf::uninit(&mut space);
            if self.input.is_empty() {
                // Even an empty part keeps its buffer alive.
                self.input = Bytes::new();
                ready!(Pin::new(stream).poll_read(context, &mut space))?;
                self.input = Bytes::copy_from_slice(space.filled());
            } else {
                ready!(Pin::new(stream).poll_read(context, &mut space))?;
                let mut all = BytesMut::from(mem::take(&mut self.input));
                all.extend_from_slice(space.filled());
                self.input = all.freeze();
            }
            space.filled().len()
        };
        self.is_flowing = count >= SMALL_READ;
        Poll::Ready(Ok(count))
    }

    /// The bytes of the response's body that are still to come, if that is known.
    pub(super) fn owed(&self) -> Option<u64> {
        self.reader.owed()
    }

    /// Ends an exchange. Returns whether another may follow.
    pub(super) fn finish(&mut self) -> bool {
        while self.is_clean && !self.reader.has_ended() {
            // Nobody wants the rest of the body, but it may be here already.
            self.is_clean = matches!(self.reader.body(&mut self.input), Ok(Some(_)));
        }
        let _ = self.check_upload(&mut Context::from_waker(Waker::noop()));
        let is_open = self.is_clean && !self.reader.is_last();
        if let Some(mut upload) = self.upload.take_if(|_| is_open) {
            // A server may answer first, and still want the body.
            spawn_local(async move {
                let _ = timeout(LATE_UPLOAD, &mut upload).await;
                upload.abort();
            });
            return false;
        }
        self.is_flowing = false;
        is_open && mem::take(&mut self.input).is_empty()
    }

    /// Whether the server has neither closed this idle connection nor sent anything. It makes no
    /// system call unless the runtime has heard of either.
    pub(super) fn is_quiet(&mut self) -> bool {
        // A task that has used up its turn would otherwise find every stream quiet.
        unconstrained(self.stream.io().read(&mut [0])).now_or_never().is_none()
    }

    /// After a switch of protocols: the stream, and what has been read of it.
    pub(super) fn into_stream(mut self: Box<Self>) -> Option<(Box<dyn Io>, Bytes)> {
        let (stream, input) = (self.stream.clone(), mem::take(&mut self.input));
        drop(self);
        Some((stream.into_io()?, input))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(upload) = &self.upload {
            upload.abort();
        }
    }
}

/// What is still to be written of a request.
struct Upload {
    bytes: Vec<u8>,
    sent: usize,
    body: Option<(Body, Framing)>,
    is_new: bool,
    /// Until it ends, the body waits for the server to ask for it.
    hold: Option<Pin<Box<Sleep>>>,
}

impl Upload {
    /// `false`: the server takes no more. It may have answered all the same.
    fn poll(
        &mut self,
        stream: &Stream,
        context: &mut Context<'_>,
    ) -> Poll<Result<bool, BodyError>> {
        loop {
            let is_waiting = self.gather(context)?.is_pending();
            if mem::take(&mut self.is_new) && self.body.is_none() && self.bytes.len() <= SHORT {
                stream.post(mem::take(&mut self.bytes), context);
            }
            if stream.is_posted() {
                // The response wakes this task, or else the failure of the write.
                return Poll::Pending;
            }
            while self.sent < self.bytes.len() {
                let rest = &self.bytes[self.sent..];
                match ready!(Pin::new(&mut *stream.io()).poll_write(context, rest)) {
                    Ok(count @ 1..) => self.sent += count,
                    _ => return Poll::Ready(Ok(false)),
                }
            }
            self.bytes.clear();
            self.sent = 0;
            if is_waiting || self.body.is_none() {
                let is_flushed = ready!(stream.poll_flushed(context)).is_ok();
                let has_ended = !is_flushed || !is_waiting;
                return if has_ended { Poll::Ready(Ok(is_flushed)) } else { Poll::Pending };
            }
        }
    }

    /// Adds what there is of the body, so that a short request takes one write.
    fn gather(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BodyError>> {
        if let Some(hold) = &mut self.hold {
            ready!(hold.as_mut().poll(context));
            self.hold = None;
        }
        while self.bytes.len() < GATHER
            && let Some((body, framing)) = &mut self.body
        {
            let frame = ready!(body.poll(context)).transpose()?;
            let data = frame.as_ref().and_then(|frame| frame.data_ref());
            if let Some(data) = data {
                framing.data(data, &mut self.bytes)?;
            }
            if data.is_none() || body.is_end_stream() {
                let trailers = frame.as_ref().and_then(|frame| frame.trailers_ref());
                framing.end(trailers, &mut self.bytes)?;
                self.body = None;
            }
        }
        Poll::Ready(Ok(()))
    }
}
