//! The verifier accepts every program.
use aya::programs::{Program, SchedClassifier, Xdp};

/// Maximum number of instructions that the verifier may process for one program, over all its
/// paths. The kernel's limit is a million (`BPF_COMPLEXITY_LIMIT_INSNS`), and a daemon waits for
/// the verifier at each start.
const BOUND: u32 = 300_000;

#[test]
fn every_program_is_accepted_by_the_verifier() {
    let mut object = shoal_packet_tests::load();
    let mut names = vec![];
    for (name, program) in object.programs_mut() {
        let loaded = shoal_common::without_signals(|| match program {
            Program::SchedClassifier(program) => program.load(),
            Program::CgroupSockAddr(program) => program.load(),
            Program::CgroupSock(program) => program.load(),
            Program::CgroupSockopt(program) => program.load(),
            Program::SockOps(program) => program.load(),
            _ => panic!("{name} is of no known type"),
        });
        loaded.unwrap_or_else(|error| panic!("{name}: {error}"));
        let info = program.info().expect("it is loaded");
        let looked_at = info.verified_instruction_count().unwrap_or(0);
        println!("{name}: {looked_at}");
        assert!(
            looked_at < BOUND,
            "{name}: {looked_at}; leave rare paths to programs of their own"
        );
        names.push(name.to_owned());
    }
    names.sort();
    assert_eq!(
        names,
        [
            "answer",
            "at_exit",
            "bare_link",
            "egress",
            "exit_reply",
            "flood",
            "from_container",
            "from_control",
            "from_exit",
            "from_host",
            "from_link",
            "from_node",
            "from_overlay",
            "from_plain",
            "from_uplink",
            "group",
            "icmp_container",
            "icmp_overlay",
            "icmp_uplink",
            "mesh",
            "no_endpoint",
            "segment",
            "service",
            "tcp_choice",
            "tcp_distance",
            "tcp_notices",
            "to_caller",
            "to_cluster",
            "to_exit",
            "to_link",
            "to_node",
            "to_plain",
            "vip_connect4",
            "vip_connect6",
            "vip_getpeername4",
            "vip_getpeername6",
            "vip_getsockname4",
            "vip_getsockname6",
            "vip_recvmsg4",
            "vip_recvmsg6",
            "vip_release",
            "vip_sendmsg4",
            "vip_sendmsg6",
        ]
    );
}

#[test]
fn the_program_that_answers_dns_queries_is_accepted_by_the_verifier() {
    let mut object = shoal_packet_tests::load_names();
    let program = object.program_mut("answer_names").expect("a program");
    let program: &mut SchedClassifier = program.try_into().expect("a packet program");
    shoal_common::without_signals(|| program.load()).unwrap_or_else(|error| panic!("{error}"));
    let looked_at = program.info().expect("it is loaded").verified_instruction_count().unwrap_or(0);
    assert!(looked_at < 10_000, "{looked_at}");
}

#[test]
fn the_xdp_program_is_accepted_by_the_verifier() {
    let mut object = shoal_packet_tests::load_xdp();
    let program = object.program_mut("xdp_uplink").expect("a program");
    let program: &mut Xdp = program.try_into().expect("an XDP program");
    shoal_common::without_signals(|| program.load()).unwrap_or_else(|error| panic!("{error}"));
}
