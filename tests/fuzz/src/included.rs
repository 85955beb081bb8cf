//! Parsers that are private to their crates, compiled once more from the same files. So they stay
//! private, and the instrumented build does without the largest crates.
#![allow(dead_code, unreachable_pub, reason = "their own crates use and export the rest")]

#[path = "../../../control/api/server/src/server"]
pub(crate) mod api {
    mod heads;
    mod limiter;

    use tokio::io::{AsyncRead, AsyncWrite};

    pub(crate) use heads::QUERY;

    pub(crate) fn heads(
        connection: impl AsyncRead + AsyncWrite + Unpin,
    ) -> impl AsyncRead + AsyncWrite + Unpin {
        heads::Heads::new(connection, Default::default())
    }
}

#[path = "../../../runtime/containers/src"]
pub(crate) mod containers {
    pub(crate) mod user;
}

#[path = "../../../dataplane/dns/src"]
pub(crate) mod dns {
    pub(crate) mod name;
    pub(crate) mod query;
    pub(crate) mod relayed;
    pub(crate) mod response;
}

#[path = "../../../dataplane/lb/src/events"]
pub(crate) mod events {
    mod headers;

    pub(crate) fn ends(packet: &[u8], has_link: bool) -> Option<[std::net::SocketAddr; 2]> {
        headers::headers(packet, has_link).map(|read| [read.source, read.destination])
    }
}

#[path = "../../../runtime/images/src"]
pub(crate) mod images {
    pub(crate) mod cancel;
    pub(crate) mod space;
    pub(crate) mod tar_reader;
}

#[path = "../../../dataplane/overlay/src/lane"]
pub(crate) mod lane {
    mod message;

    use crate::peers::echo::OverlayAddresses;
    use message::{Control, Renewal};

    pub(crate) fn seeds(sender: OverlayAddresses) -> [Vec<u8>; 2] {
        [Control::Open([1; _]), Control::Renew(Renewal { index: 1, age: 2 })]
            .map(|message| message.encode(sender))
    }

    /// Whether it is a message. Then it reads the same after it was written again.
    pub(crate) fn check(packet: &[u8], receiver: OverlayAddresses) -> bool {
        let kind = message::kind_of(packet, receiver.own);
        let Some(read) = Control::parse(packet, receiver) else { return false };
        let again = read.encode(OverlayAddresses { own: receiver.peer, peer: receiver.own });
        assert_eq!(kind, message::kind_of(&again, receiver.own));
        assert_eq!(Control::parse(&again, receiver), Some(read));
        true
    }
}

#[path = "../../../dataplane/overlay/src"]
pub(crate) mod overlay {
    pub(crate) mod packet;
    pub(crate) mod peers {
        pub(crate) mod echo;
        pub(crate) mod probe;
    }
}

#[path = "../../../ebpf/packet-tests/tests/packets/model"]
pub(crate) mod packet_tests {
    pub(crate) mod kernel;
    pub(crate) mod random_sequences;
    pub(crate) mod table;
}

#[path = "../../../dataplane/http/src/cores"]
pub(crate) mod proxy {
    pub(crate) mod grpc;
    pub(crate) mod headers;
    pub(crate) mod proxy_protocol;
    pub(crate) mod trace;
    pub(crate) mod urls;
}
