//! Dockerfiles that were written for BuildKit. Most check their own result in a last step.

use super::*;
use shoal_build::NamedContext;

impl Node {
    /// Returns the image's id.
    async fn builds(&self, dockerfile: &str, files: &[(&str, &str)]) -> String {
        let files = [files, &[("Dockerfile", dockerfile)]].concat();
        let (id, output) = self.run(tar(&files, 0), app(), Secrets::default()).await;
        assert!(!output.contains("shoal-"), "it shows the steps as written: {output}");
        id.expect(&output)
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.file(name).expect(name)).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_runs_again_exactly_if_what_it_mounts_has_changed() {
    let node = Node::new(1 << 30, None).await;
    for dockerfile in [
        "FROM base\nRUN --mount=type=bind,source=d/in,target=/in cp /in /out",
        "FROM base\nENV D=d\nWORKDIR /a\nRUN --mount=type=bind,src=$D cp in /out",
        "FROM base\nRUN --mount=source=link,target=in cp /in /out",
        "FROM scratch AS a\nCOPY d /\nFROM base\nRUN --mount=from=a,target=/a cp /a/in /out",
    ] {
        let build = async |input, other| {
            node.builds(dockerfile, &[("d/in", input), ("link", "->/d/in"), ("other", other)]).await
        };
        let first = build("one", "1").await;
        build("two", "1").await;
        assert_eq!(node.text("out"), "two", "{dockerfile}");
        assert_eq!(build("one", "2").await, first, "{dockerfile}");
    }
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mounts_change_neither_their_sources_nor_what_the_image_has_at_their_targets() {
    let node = Node::new(1 << 30, None).await;
    let dockerfile = r#"FROM base AS parent
ARG HOME=/app
WORKDIR $HOME
RUN mkdir cache tmp && touch kept cache/kept tmp/kept
FROM parent
RUN --mount=type=cache,target=$HOME/cache,sharing=locked --mount=type=cache,dst=new/c,sharing=private \
    --mount=type=tmpfs,target=tmp,size=1MB --mount=source=lock,target=lock,readonly=true \
    test -s lock && ! touch lock && touch cache/a new/c/a tmp/a
RUN --mount=type=cache,target=cache,sharing=locked --mount=target=.,rw \
    --mount=from=parent,source=app,target=/p,rw --mount=source=lock,target=/l,rw rm lock cache/a /p/kept >/l
COPY lock /copied
COPY --from=parent /app/kept /
RUN test -s /copied && find . | sort | xargs >/out"#;
    node.builds(dockerfile, &[("lock", "1")]).await;
    assert_eq!(node.text("out"), ". ./cache ./cache/kept ./kept ./tmp ./tmp/kept\n");
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn here_documents_are_scripts_input_and_files() {
    let node = Node::new(1 << 30, None).await;
    let dockerfile = "FROM base\nARG V=v1\n\
        COPY --chmod=755 <<END /bin/hello\necho \"${V#v}\" '\\$V'\nEND\n\
        COPY <<-'a' <<b /d/\n\t$V\n\ta\n# b\nb\n\
        RUN <<END\nhello >/out\n\ncat /d/a /d/b >>/out\nEND\n\
        RUN cat <<A >>/out && cat << 'B' >>/out\n$V\nA\n$V\nB\n\
        RUN <<END\n#!/bin/awk -f\nBEGIN { print \"WORD\" >>\"/out\" }\nEND\n";
    for word in ["one", "two"] {
        node.builds(&dockerfile.replace("WORD", word), &[]).await;
        assert_eq!(node.text("out"), format!("1 $V\n$V\n# b\nv1\n$V\n{word}\n"));
    }
    let error = node.build("FROM base\nRUN <<END\nexit 3\nEND").await.0.unwrap_err().to_string();
    assert_eq!(error, "The command '/bin/sh -c <<END' returned a non-zero code: 3");
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_keeps_parents_leaves_files_out_and_changes_modes() {
    let node = Node::new(1 << 30, None).await;
    let dockerfile = "FROM base AS a\nCOPY --link --chown=7:7 . /src\nFROM base\nWORKDIR /o\n\
        COPY --parents **/*.json none* 1/\n\
        COPY --from=a --parents /src/p/./b 2/\n\
        COPY --link=true --exclude=b --exclude=**/*.json p 3\n\
        COPY --chmod=u+x,o-r p/a/x.md 4\n\
        RUN find * -type f | sort | xargs stat -c '%n:%u:%a' | xargs >/out";
    node.builds(dockerfile, &[("p/a/x.json", ""), ("p/a/x.md", ""), ("p/b/y.json", "")]).await;
    let expected =
        "1/p/a/x.json:0:644 1/p/b/y.json:0:644 2/b/y.json:7:644 3/a/x.md:0:644 4:0:740\n";
    assert_eq!(node.text("out"), expected);
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_link_leads_a_mount_or_a_selection_out_of_its_context() {
    let node = Node::new(1 << 30, None).await;
    let outside = node.path("outside");
    fs::create_dir_all(outside.join("0")).unwrap();
    let link = format!("->{}", outside.display());
    let files = [("a/d", link.as_str()), ("b/d/new", "x"), (".shoal-contexts", &link)];
    let named = Options { contexts: [("n".into(), NamedContext::Directory(0))].into(), ..app() };
    for (step, options, expected) in [
        ("RUN --mount=source=a/d,target=/d ls", app(), "cannot find the source a/d"),
        ("COPY --parents a/d/0 /", app(), "cannot find the source a/d/0"),
        ("COPY --from=n . /", named, "no directory for n"),
    ] {
        let dockerfile = format!("FROM base\n{step}");
        let tar = tar(&[&files[..], &[("Dockerfile", &dockerfile)]].concat(), 0);
        let error = node.run(tar, options, Secrets::default()).await.0.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    node.builds("FROM base\nCOPY --exclude=x a b /", &files).await;
    assert_eq!(node.text("d/new"), "x");
    assert!(!outside.join("new").exists());
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_interval_is_in_the_image_and_in_those_built_on_it() {
    let node = Node::new(1 << 30, None).await;
    for (dockerfile, expected) in [
        ("FROM base AS a\nHEALTHCHECK --start-interval=2ms CMD true\nFROM a", json!(2_000_000)),
        ("FROM app\nENV A=1", json!(2_000_000)),
        ("FROM app\nHEALTHCHECK CMD false", json!(null)),
    ] {
        let image = node.images.resolve(&node.builds(dockerfile, &[]).await).unwrap();
        assert_eq!(image.config_json["config"]["Healthcheck"]["StartInterval"], expected);
    }
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_is_a_variable_of_its_step_alone() {
    let node = Node::new(1 << 30, None).await;
    let header = STANDARD.encode(json!({ "key": STANDARD.encode("a 'b'") }).to_string());
    let dockerfile = "FROM base\nRUN --mount=type=secret,id=key,env=KEY,required \
        --mount=type=secret,id=none,env=NONE echo $KEY ${NONE-unset} $(ls /run/secrets) >/out\n\
        RUN echo ${KEY-unset} >>/out";
    let secrets = Secrets::decode(header.as_bytes()).unwrap();
    let (id, output) = node.run(tar(&[("Dockerfile", dockerfile)], 0), app(), secrets).await;
    id.expect(&output);
    assert_eq!(node.text("out"), "a 'b' unset\nunset\n");
    node.settle().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stage_inherits_arguments_and_what_steps_wrote_to_volumes() {
    let node = Node::new(1 << 30, None).await;
    let dockerfile = "ARG G=\"a 'b'\"\nFROM base AS a\nARG G NONE TARGETOS\nVOLUME /v/\n\
        COPY optional* /\nRUN echo 1 >/v/out\nFROM a\nRUN echo $G $NONE $TARGETOS >>/v/out";
    node.builds(dockerfile, &[]).await;
    assert_eq!(node.text("v/out"), "1\na 'b' linux\n");
    node.settle().await;
}
