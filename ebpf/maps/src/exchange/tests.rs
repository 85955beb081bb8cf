use super::{Observed::*, *};

const DATA: u32 = HAS_DATA | TCP_ACK as u32;
const FIN: u32 = (TCP_FIN | TCP_ACK) as u32;
const RST: u32 = TCP_RST as u32;

/// A segment with its time in milliseconds after the handshake, and its flags.
#[derive(Clone, Copy)]
enum Sent {
    Client(u64, u32),
    /// The client's last segment once more.
    ClientAgain(u64),
    Task(u64, u32),
}
use Sent::*;

/// What is counted for a connection with these segments.
fn observed(speaks_first: bool, segments: &[Sent]) -> Vec<Observed> {
    let mut exchange = Exchange { flow: 1, stage: stage::OPENING, ..Exchange::default() };
    let mut all = vec![exchange.handle_accepted(speaks_first, 0)];
    let mut sequence = 0;
    for segment in segments {
        if exchange.flow == 0 {
            break;
        }
        all.push(match *segment {
            Client(time, flags) => {
                sequence += 1;
                exchange.handle_client(flags, sequence, time * MILLISECOND)
            }
            ClientAgain(time) => exchange.handle_client(DATA, sequence, time * MILLISECOND),
            Task(time, flags) => exchange.handle_task(flags, time * MILLISECOND),
        });
    }
    all.retain(|one| *one != Nothing);
    all
}

#[test]
fn a_request_ends_in_exactly_one_way() {
    let cases = [
        (Task(9, DATA), Answered),
        (Task(9, DATA | FIN), Answered),
        (Task(9, RST), Reset),
        (Task(9, FIN), Closed),
        (Client(900, FIN), Abandoned),
        (Client(900, RST), Abandoned),
    ];
    for (end, expected) in cases {
        let segments = [Client(1, DATA), end, Task(950, DATA), Task(951, RST)];
        assert_eq!(observed(false, &segments), [Asked, expected]);
    }
}

#[test]
fn a_client_that_hangs_up_at_once_is_no_failure_of_the_task() {
    for flags in [FIN, RST] {
        assert_eq!(observed(false, &[Client(1, DATA), Client(2, flags), Task(3, RST)]), [Asked]);
        assert_eq!(observed(false, &[Client(1, flags), Task(2, FIN)]), []);
    }
}

#[test]
fn a_client_that_closes_only_its_own_direction_gets_its_response_counted() {
    assert_eq!(observed(false, &[Client(1, DATA | FIN), Task(900, DATA)]), [Asked, Answered]);
}

#[test]
fn an_idle_connection_that_either_side_ends_counts_nothing() {
    for end in [Client(60_000, FIN), Task(60_000, FIN), Task(60_000, RST), Task(60_000, DATA)] {
        assert_eq!(observed(false, &[end]), []);
    }
}

#[test]
fn a_task_that_ends_a_connection_as_soon_as_it_accepts_it_has_failed() {
    assert_eq!(observed(false, &[Task(1, FIN)]), [Closed]);
    assert_eq!(observed(false, &[Task(1, RST)]), [Reset]);
}

#[test]
fn a_greeting_is_a_response_and_its_absence_is_noticed() {
    assert_eq!(observed(false, &[Task(1, DATA)]), [Greeted]);
    assert_eq!(observed(true, &[Task(1, DATA)]), [Asked, Answered]);
    assert_eq!(observed(true, &[Client(900, FIN)]), [Asked, Abandoned]);
    assert_eq!(observed(true, &[Client(1, DATA), Task(2, DATA)]), [Asked, NotGreeted, Answered]);
}

#[test]
fn a_connection_counts_as_retransmitted_once() {
    let segments = [Client(1, DATA), ClientAgain(200), ClientAgain(600), Task(601, DATA)];
    assert_eq!(observed(false, &segments), [Asked, Retransmitted, Answered]);
    let mut exchange = Exchange { flow: 1, stage: stage::OPENING, ..Exchange::default() };
    assert_eq!(exchange.handle_repeated_syn(8 * MILLISECOND), Nothing, "after a refusal");
    assert_eq!(exchange.handle_repeated_syn(1_008 * MILLISECOND), Retransmitted);
    assert_eq!(exchange.handle_repeated_syn(3_008 * MILLISECOND), Nothing);
}

#[test]
fn neither_the_distance_nor_the_upload_is_part_of_the_response_time() {
    let mut exchange = Exchange { flow: 1, stage: stage::OPENING, ..Exchange::default() };
    exchange.handle_accepted(false, 40 * MILLISECOND);
    exchange.handle_client(DATA, 1, 41 * MILLISECOND);
    exchange.handle_client(DATA, 2, 9_000 * MILLISECOND);
    assert_eq!(exchange.took_us(9_045 * MILLISECOND), 5_000);
}
