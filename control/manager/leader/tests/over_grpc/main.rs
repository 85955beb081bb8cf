//! The manager over real gRPC on the loopback interface, with agents that run no containers.
#[path = "../../../../wire/identity/tests/identity/cfssl.rs"]
mod cfssl;
mod cluster;
mod control;
mod drain;
mod external;
mod features;
mod ingress;
mod limits;
mod managers;
mod own_root;
mod paths;
mod recovery;
mod restored;
mod rotation;
mod support;
mod too_old;
mod trust;
