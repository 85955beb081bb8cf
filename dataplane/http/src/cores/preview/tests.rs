use super::*;
use crate::cores::targets::masked;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

/// What hyper gets of bytes that come in parts of this size. `look` is told how many it has got.
fn passed(sent: &[u8], step: usize, mut look: impl FnMut(&[u8], usize) -> Verdict) -> Vec<u8> {
    let (mut held, mut got) = (Vec::new(), Vec::new());
    for part in sent.chunks(step) {
        held.extend_from_slice(part);
        while !held.is_empty() {
            match look(&held, got.len()) {
                Verdict::Pass(0) => panic!("nothing has moved"),
                Verdict::Pass(count) => got.extend(held.drain(..count)),
                Verdict::Replace(count, new) => {
                    held.drain(..count);
                    got.extend(new);
                }
                Verdict::Wait => break,
            }
        }
    }
    got
}

#[test]
fn only_heads_are_changed_however_the_bytes_are_split() {
    let mut random = StdRng::seed_from_u64(1);
    let inner = "GET /<> HTTP/1.1\r\n\r\n";
    let bodies = [
        (Some(0), String::new()),
        (Some(0), "\r\n".to_owned()),
        (Some(20), inner.to_owned()),
        (None, format!("14\r\n{inner}\r\n014 ;a=\"1\"\r\n{inner}\r\n0\r\n\r\n")),
        (None, "0\r\nA: <\r\nB: >\r\n\r\n".to_owned()),
    ];
    let heads =
        ["PUT /?\" HTTP/1.1\r\nA: b\r\n\r\n", "PUT /< HTTP/1.0\n\n", "PUT / HTTP/1.1\n\r\n"];
    for step in 1..200 {
        let (mut sent, mut expected) = (String::new(), String::new());
        let mut lengths = std::collections::HashMap::new();
        for _ in 0..6 {
            let head = heads.choose(&mut random).unwrap();
            let (length, body) = bodies.choose(&mut random).unwrap();
            sent.extend([*head, body]);
            expected += &masked(head.as_bytes());
            lengths.insert(expected.len(), *length);
            expected += body;
        }
        let mut heads = Heads::default();
        let got = passed(sent.as_bytes(), step, |bytes, at| {
            if let Some(length) = lengths.remove(&at) {
                heads.handle_request(&mut Default::default(), length);
            }
            heads.look(bytes)
        });
        assert_eq!(String::from_utf8(got).unwrap(), expected);
    }
}

#[test]
fn a_lone_line_feed_spoils_the_trailers() {
    for (start, step) in [("0\r\n", 1), ("0\r\n", 99), ("0\r\nA: b", 99), ("0\r\nA: b\r\n", 99)] {
        let mut heads = Heads::default();
        heads.handle_request(&mut Default::default(), None);
        let got = passed(format!("{start}\nGET").as_bytes(), step, |bytes, _| heads.look(bytes));
        assert_eq!(got, format!("{start}\r\rGET").as_bytes());
    }
}

fn frame(kind: u8, flags: u8, parts: &[&[u8]]) -> Vec<u8> {
    let payload = parts.concat();
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], &payload].concat()
}

const TARGET: &[u8] = b"/?q=\"<\xff";
const CODED: &[u8] = b"\x63\xfc\xed\x07\xf3\xff\xf3\xff\xff\xee";

fn frames(length: &[u8], target: &[u8]) -> Vec<u8> {
    let all = [
        vec![0; 24],
        frame(1, 0, &[b"\x82\x04", length, target, b"\x87"]),
        frame(0, 0, &[b"\x04\x02/<"]),
        frame(1, 0x28, &[b"\x02\0\0\0\0\x04\x3f\xe1\x1f\x41\x01a\x15", length, target, b"\0\0"]),
        frame(1, 0, &[b"\x44\x02/<"]),
    ];
    all.concat()
}

#[test]
fn a_target_of_http2_is_masked_unless_it_goes_into_the_table() {
    let short = frames(&[13], masked(TARGET).as_bytes());
    for (sent, expected) in [
        (frames(&[7], TARGET), short.clone()),
        (frames(&[0x80 | CODED.len() as u8], CODED), short),
        (frames(&[127, 1], &[b'<'; 128]), frames(&[127, 129, 2], masked(&[b'<'; 128]).as_bytes())),
    ] {
        for step in 1..=sent.len() {
            let mut frames = Frames::new();
            assert_eq!(passed(&sent, step, |bytes, _| frames.look(bytes)), expected);
        }
    }
}

#[test]
fn damaged_frames_give_the_same_however_they_are_split() {
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..5000 {
        let mut sent = frames(&[0x80 | CODED.len() as u8], CODED);
        for _ in 0..3 {
            let at = random.random_range(24..sent.len());
            sent[at] = random.random();
        }
        let [whole, split] = [sent.len(), random.random_range(1..20)].map(|step| {
            let mut frames = Frames::new();
            passed(&sent, step, |bytes, _| frames.look(bytes))
        });
        assert_eq!(whole, split);
    }
}

#[test]
fn huffmans_code_is_that_of_the_rfc() {
    let read = |coded: &[u8]| huffman::decoded(coded).collect::<Option<Vec<u8>>>();
    let example = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
    assert_eq!(read(example).unwrap(), b"www.example.com");
    assert_eq!([read(b"\xff"), read(b"\0"), read(&[0xff; 9])], [None, None, None]);
}
