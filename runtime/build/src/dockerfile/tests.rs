use super::*;

fn read(text: &str, options: &Options) -> Result<(Vec<String>, String), String> {
    let file = Dockerfile::read(text, options, "linux/amd64")?;
    let names = file.bases.iter().map(|base| match &base.platform {
        Some(platform) => format!("{} for {platform}", base.name),
        None => base.name.clone(),
    });
    let ids = Vec::from_iter(file.bases.iter().map(|base| format!("<{}>", base.name)));
    Ok((names.collect(), file.with(&ids)))
}

fn bases(text: &str) -> Vec<String> {
    read(text, &Options::default()).unwrap().0
}

#[test]
fn images_get_ids_and_all_else_stays_as_written() {
    let text = "from go:1 as Build\n# why\nRUN make \\\n  all\nFROM scratch\n\
        COPY --chown=1 --from=build /a /a\nCOPY --from=tools:2 [\"/b c\", \"/d\"]\n\
        RUN --mount=type=bind,from=go:1,target=/go  echo --from=x";
    let expected = "FROM <go:1> as Build\n# why\nRUN make \\\n  all\nFROM scratch\n\
        COPY --chown=1 --from=Build /a /a\nCOPY --from=<tools:2> [\"/b c\", \"/d\"]\n\
        RUN --mount=type=bind,from=<go:1>,target=/go echo --from=x\n";
    let (bases, rewritten) = read(text, &Options::default()).unwrap();
    assert_eq!(bases, ["go:1", "tools:2"]);
    assert_eq!(rewritten, expected);
}

#[test]
fn only_the_stages_of_the_target_need_their_images() {
    let text = "FROM a AS one\nFROM b AS two\nFROM c\nFROM one AS last\nCOPY --from=2 / /\n";
    assert_eq!(bases(text), ["c", "a"]);
    let options = Options { target: Some("TWO".into()), ..Options::default() };
    assert_eq!(read(text, &options).unwrap().0, ["b"]);
    assert_eq!(Dockerfile::read(text, &options, "").unwrap().target.unwrap(), "two");
    assert_eq!(bases("FROM node AS node\n"), ["node"]);
}

#[test]
fn names_have_the_variables_from_before_the_first_stage() {
    let text = "ARG V=1 R\nARG B=\"${R:-hub}/app\":$V${V:+-slim}\n\
        FROM --platform=$BUILDPLATFORM $B\nARG V=9\nFROM x:${V}-$TARGETARCH\nCOPY --from=0 / /";
    assert_eq!(bases(text), ["x:1-amd64", "hub/app:1-slim for linux/amd64"]);
    let arguments = [("V", "2"), ("R", "own")].map(|(name, value)| (name.into(), value.into()));
    let platform = Some("linux/arm64".to_owned());
    let options = Options { arguments: arguments.into(), platform, ..Options::default() };
    let expected = ["x:2-arm64 for linux/arm64", "own/app:2-slim for linux/amd64"];
    assert_eq!(read(text, &options).unwrap().0, expected);
}

#[test]
fn files_from_windows_are_read() {
    assert_eq!(bases("\u{feff}FROM \\ \r\n # which\r\n\r\n  a:1\r\nRUN x\r\n"), ["a:1"]);
    let (_, text) = read("# escape=`\nFROM `\n a\nRUN dir c:\\\n", &Options::default()).unwrap();
    assert_eq!(text, "# escape=`\n\nFROM <a>\nRUN dir c:\\\n");
}

#[test]
fn a_here_document_has_no_instructions() {
    let text = "FROM a\nRUN <<-'PY' python\nfrom os import path\n\tPY\nRUN echo $((1 <<2 ))\n\
        COPY --from=b / /\n";
    let (bases, rewritten) = read(text, &Options::default()).unwrap();
    assert_eq!(bases, ["b", "a"]);
    assert!(rewritten.contains("python\nfrom os import path\n\tPY\nRUN"), "{rewritten}");
}

#[test]
fn a_refusal_names_its_line_and_cause() {
    let doubled = format!("ARG A=xx\n{}FROM $A", "ARG A=$A$A\n".repeat(40));
    let nested = format!("FROM {}", "${A:-".repeat(100_000));
    for (text, expected) in [
        ("# nothing\n", "has no FROM"),
        ("\nRUN x\nFROM a", "line 2: RUN is before the first FROM"),
        ("FROM a b", "line 1: FROM requires either one or three"),
        ("FROM $NONE", "base name ($NONE) should not be blank"),
        ("FROM ${A:?needed}", "A is not set: needed"),
        ("FROM a\nCOPY --from=b / /\nFROM c AS b\nCOPY --from=0 / /", "line 2: stage b must be"),
        (&doubled, "longer than 65536 bytes"),
        (&nested, "nested more than 16"),
        (&"FROM a\n".repeat(5_001), "more than 5000 instructions"),
    ] {
        let refusal = read(text, &Options::default()).unwrap_err();
        assert!(refusal.contains(expected), "{refusal}");
    }
}
