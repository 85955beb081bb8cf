//! A look at a client's bytes before hyper parses them, for what hyper would refuse or forget.
//! Only hyper decides whether a request is valid, and where it ends.
mod http1;
mod http2;
mod huffman;
#[cfg(test)]
mod tests;

pub(crate) use http1::Heads;
pub(crate) use http2::Frames;

/// What becomes of the bytes that hyper has not got yet. Only `Pass` moves a preview on, so it may be
/// asked again after the others.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It gets so many as they are, and at least one.
    Pass(usize),
    /// It gets these in place of so many.
    Replace(usize, Vec<u8>),
    /// They are too few to tell.
    Wait,
}
