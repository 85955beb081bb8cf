//! The statuses of gRPC, which come in trailers, or in the head of a response without a body.
use http::{
    HeaderMap, HeaderName, HeaderValue, StatusCode, Version, header::CONTENT_TYPE, request::Parts,
};

const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const UNKNOWN: u8 = 2;
const DEADLINE_EXCEEDED: u8 = 4;
const PERMISSION_DENIED: u8 = 7;
const UNIMPLEMENTED: u8 = 12;
const INTERNAL: u8 = 13;
const UNAVAILABLE: u8 = 14;
const DATA_LOSS: u8 = 15;

/// gRPC-Web is none: it has its status in the body.
pub(crate) fn is_call(request: &Parts) -> bool {
    request.version == Version::HTTP_2
        && (request.headers.get(CONTENT_TYPE))
            .and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"))
            .is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

pub(crate) fn status(headers: &HeaderMap) -> Option<u8> {
    let text = headers.get(STATUS)?.to_str().ok();
    Some(text.and_then(|text| text.parse().ok()).unwrap_or(UNKNOWN))
}

pub(crate) fn blames_server(status: u8) -> bool {
    matches!(status, UNKNOWN | DEADLINE_EXCEEDED | INTERNAL | UNAVAILABLE | DATA_LOSS)
}

/// What a caller is told in place of a status of the proxy's own.
pub(crate) fn failure(status: StatusCode, message: &'static str) -> HeaderMap {
    let code = match status {
        StatusCode::BAD_REQUEST => INTERNAL,
        StatusCode::FORBIDDEN => PERMISSION_DENIED,
        StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED => UNIMPLEMENTED,
        StatusCode::GATEWAY_TIMEOUT => DEADLINE_EXCEEDED,
        _ => UNAVAILABLE,
    };
    let message = HeaderValue::from_static(message);
    HeaderMap::from_iter([(STATUS, u16::from(code).into()), (MESSAGE, message)])
}
