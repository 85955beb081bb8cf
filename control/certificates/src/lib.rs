//! Certificates of the HTTP proxy.
