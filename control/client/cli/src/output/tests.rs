use super::*;

fn written(is_terminal: bool, text: &str) -> String {
    let mut out = Vec::new();
    write(&mut out, is_terminal, format_args!("{text}")).unwrap();
    String::from_utf8(out).unwrap()
}

#[test]
fn control_characters_do_not_act_on_a_terminal() {
    for (text, shown) in [
        ("plain\ttext\nä\r\n", "plain\ttext\nä\r\n"),
        ("a label\x1b[2J\x1b]0;title\x07", "a label\\u{1b}[2J\\u{1b}]0;title\\u{7}"),
        ("done\rfailed\u{9b}1A\x1b", "done\\rfailed\\u{9b}1A\\u{1b}"),
        ("\x1b[1;31mred\x1b[m", "\x1b[1;31mred\x1b[m"),
        ("\x1b[31", "\\u{1b}[31"),
    ] {
        assert_eq!(written(true, text), shown);
        assert_eq!(written(false, text), text, "programs read it");
    }
}
