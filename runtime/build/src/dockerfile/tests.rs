use super::*;

/// The bases, and the steps of the target. Those that are not plain text are in their debug form.
fn read(text: &str, options: &Options) -> Result<(Vec<String>, String), String> {
    let file = Dockerfile::read(text, options, "linux/amd64")?;
    let names = file.bases.iter().map(|base| match &base.platform {
        Some(platform) => format!("{} for {platform}", base.name),
        None => base.name.clone(),
    });
    let target = file.stages.values().next_back().unwrap();
    let steps = file.translate(target, &BaseSettings::default(), None)?.steps.into_iter();
    let steps = steps.map(|step| match step.action {
        Action::Text(text) => text,
        other => format!("{other:?}"),
    });
    Ok((names.collect(), Vec::from_iter(steps).join("\n")))
}

fn steps(text: &str) -> String {
    read(text, &Options::default()).unwrap().1
}

fn bases(text: &str) -> Vec<String> {
    read(text, &Options::default()).unwrap().0
}

#[test]
fn names_mean_stages_or_images_and_plain_steps_stay_as_written() {
    let text = "from go:1 as Build\n# why\nRUN make \\\n  all\nFROM scratch\n\
        COPY --chown=1 --from=build /a /a\nCOPY --from=tools:2 [\"/b c\", \"/d\"]\n\
        RUN --mount=type=bind,from=go:1,target=/go  echo --from=x";
    assert_eq!(bases(text), ["go:1", "tools:2"]);
    let file = Dockerfile::read(text, &Options::default(), "").unwrap();
    let sources = Vec::from_iter(file.stages[&1].sources.values().copied());
    assert_eq!(sources, [Source::Stage(0), Source::Base(0), Source::Base(1)]);
    let options = Options { target: Some("build".into()), ..Options::default() };
    assert_eq!(read(text, &options).unwrap().1, "RUN make \\\n  all");
}

#[test]
fn only_the_stages_of_the_target_need_their_images() {
    let text = "FROM a AS one\nFROM b AS two\nFROM c\nFROM one AS last\nCOPY --from=2 / /\n";
    assert_eq!(bases(text), ["c", "a"]);
    let options = Options { target: Some("TWO".into()), ..Options::default() };
    assert_eq!(read(text, &options).unwrap().0, ["b"]);
    assert_eq!(Dockerfile::read(text, &options, "").unwrap().stages[&1].name, "two");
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
    assert_eq!(text, "RUN dir c:\\");
    let document = "FROM a\nRUN <<END\nls\nEND\n";
    assert_eq!(steps(&document.replace('\n', "\r\n")), steps(document));
}

#[test]
fn a_here_document_has_no_instructions() {
    let text = "FROM a\nRUN <<-'PY' python\nfrom os import path\n\tPY\nRUN echo $((1 <<2 ))\n\
        COPY --from=b / /\n";
    let (bases, rewritten) = read(text, &Options::default()).unwrap();
    assert_eq!(bases, ["b", "a"]);
    assert!(rewritten.contains(r"python\nfrom os import path\nPY"), "{rewritten}");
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
        ("FROM a\nRUN <<END\nls", "line 2: no line \"END\" ends"),
        ("FROM a\nRUN --mount=type=bind ls", "set a target or a WORKDIR"),
        ("FROM a\nRUN --mount=target=/a,sorce=b ls", "unknown option sorce"),
        ("FROM a\nRUN --mount=type=ssh,required ls", "needs BuildKit"),
        ("FROM a\nCOPY --chmod=u+q a b", "not a mode"),
        ("FROM a\nCOPY <<../a /\n../a", "not a file name"),
        ("FROM a\nHEALTHCHECK --start-interval=5 CMD ls", "not a time"),
        (&doubled, "longer than 65536 bytes"),
        (&nested, "nested more than 16"),
        (&"FROM a\n".repeat(5_001), "more than 5000 instructions"),
    ] {
        let refusal = read(text, &Options::default()).unwrap_err();
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn only_the_modifiers_that_buildah_lacks_are_replaced() {
    for (written, expected) in [
        ("${V#v}", "1.2.3"),
        ("${V%.*}/${V%%.*}/${V##*.}", "v1.2/v1/3"),
        ("${V/./-}${V//./}", "v1-2.3v123"),
        (r#""a ${NONE-b c}""#, r#""a "'b c'"""#),
        (r"$V${V:-a}'${V#v}'\${V#v}", r"$V${V:-a}'${V#v}'\${V#v}"),
    ] {
        let text = format!("ARG V=v1.2.3\nFROM a\nARG V\nENV A={written}");
        assert_eq!(steps(&text), format!("ARG V=v1.2.3\nENV A={expected}"));
    }
}

#[test]
fn a_symbolic_mode_depends_on_the_file() {
    let change: mode::ModeChange = "u=rwX,go=u-w".parse().unwrap();
    assert_eq!([0o600, 0o4710].map(|mode| change.apply(mode, false)), [0o644, 0o755]);
    assert_eq!(change.apply(0o600, true), 0o755);
}
