//! The selection of the overlay engine's worker for a packet.
use aya::{
    Ebpf,
    programs::{SocketFilter, TestRun, TestRunOptions},
};
use shoal_maps::{LABEL_V4, LABEL_V6, LABELLED_V4, LABELLED_V6, session_index};
use shoal_packet_tests::{Family, Frame, in_both_families, load_workers};

fn load(name: &str) -> Ebpf {
    let mut object = load_workers();
    let program = object.program_mut(name).expect("a program");
    let program: &mut SocketFilter = program.try_into().expect("a socket filter");
    shoal_common::without_signals(|| program.load()).expect("accepted");
    object
}

/// Returns the program's result for a frame, whose Ethernet header it does not see.
fn number(object: &Ebpf, name: &str, frame: &[u8]) -> u32 {
    let program = object.program(name).expect("a program");
    let program: &SocketFilter = program.try_into().expect("a socket filter");
    let options = TestRunOptions { data_in: Some(frame), ..TestRunOptions::default() };
    program.test_run(options).expect("a run").return_value
}

in_both_families! {
    fn a_flow_has_one_queue_in_both_directions_and_in_pieces_and_flows_are_distributed(family) {
        let object = load("worker_queue");
        let queue = |bytes: &[u8]| number(&object, "worker_queue", bytes);
        let (one, other) = (family.app(5), family.app(6));
        let mut workers = [0; 3];
        for port in 0..600 {
            let frame = Frame::tcp((one, 40_000 + port), (other, 80));
            let back = Frame::tcp((other, 80), (one, 40_000 + port));
            let there = queue(&frame.ethernet());
            assert_eq!(there, queue(&back.ethernet()));
            workers[there as usize % 3] += 1;
        }
        assert!(workers.iter().all(|flows| *flows > 150), "{workers:?}");

        let frame = Frame { payload: vec![7; 400], ..Frame::udp((one, 4_000), (other, 53)) };
        let [first, second] = frame.fragments(9, 200);
        assert_eq!(queue(&first), queue(&second));
        assert_eq!(queue(&Frame::ping(one, other).ethernet()), queue(&first), "by addresses alone");
    }
}

#[test]
fn a_labelled_packet_has_the_queue_of_the_flows_other_packets() {
    let object = load("worker_queue");
    let queue = |bytes: &[u8]| number(&object, "worker_queue", bytes);
    let (from, to) = (Family::V4.ingress(201), Family::V4.ingress(202));
    for family in [Family::V4, Family::V6] {
        let inner = Frame::tcp((family.outside(9), 40_000), (family.outside(1), 80));
        for port in 50_000_u16..50_020 {
            let mut outer = Frame::geneve(from, to, 6, &inner);
            outer.source.set_port(port);
            let mut option = vec![LABEL_V4, 20, 10, 0, 0, 201, 10, 0, 0, 202];
            option.extend(port.to_be_bytes());
            option.extend([0, 0, 6, 1, 2, 3, 4, 5]);
            let mut labelled = inner.ethernet();
            if family == Family::V4 {
                labelled[14] = LABELLED_V4;
                labelled.splice(34..34, option);
            } else {
                (option[0], option[1]) = (LABEL_V6, 18);
                option.extend([1, 0]);
                labelled[20] = LABELLED_V6;
                labelled.splice(54..54, [vec![6, 2], option].concat());
            }
            assert_eq!(queue(&labelled), queue(&outer.ethernet()));
        }
    }
}

#[test]
fn a_message_goes_to_the_worker_of_its_session_and_a_first_one_to_none() {
    let object = load("worker_socket");
    let socket = |kind: u8, index: u32| {
        let mut frame = vec![0x77; 14 + 60];
        frame[14] = kind;
        // A response has the sender's own index before the receiver's (WireGuard's paper, section
        // 5.4).
        let at = if kind == 2 { 22 } else { 18 };
        frame[at..at + 4].copy_from_slice(&index.to_le_bytes());
        number(&object, "worker_socket", &frame)
    };
    for worker in 0..16 {
        for peer in [0, 1, 77, (1 << 20) - 1] {
            let index = session_index(peer, worker) << 8 | 5;
            for kind in [2, 3, 4] {
                assert_eq!(socket(kind, index), 1 + u32::from(worker));
            }
            assert_eq!(socket(1, index), 0);
        }
    }
    assert_eq!(number(&object, "worker_socket", &[0; 14 + 3]), 0, "too short for a message");
}
