//! From a folder or from a laptop's Docker to running services, without a registry. Each test has its own
//! cluster of three managers, and a fourth host that is no member.

use crate::fixture::{sh, sh_fails, sh_until};
use serde_json::json;
use shoal_images::testimage::{busybox_layer, docker_archive, foreign_archive};
use shoal_tests::{Cluster, Load, Node, busybox, provided, web_image};
use std::{fs, path::Path};

const LAPTOP: usize = 3;

fn managers() -> Cluster {
    let cluster = Cluster::builder().nodes(LAPTOP + 1).clients(1).start().unwrap();
    cluster.form_swarm(LAPTOP).unwrap();
    sh(cluster.node(0), "shoal node promote node2 node3");
    sh_until(cluster.node(0), "shoal node ls | grep -c Reachable", "2");
    cluster
}

/// A script of the laptop, whose `ssh` runs the command beside this manager's socket. It notes its
/// logins in `logins`, and what it has sent in `sent`.
fn by_ssh(manager: &Node, script: &str) -> String {
    format!(
        r#"mkdir -p bin; ln -sf "$SHOAL" bin/shoal; PATH=$HOME/bin:$PATH
        printf '#!/bin/bash\necho >>~/logins\nexec sh -c "${{@: -1}}" < <(tee -a ~/sent)\n' >bin/ssh; chmod +x bin/ssh
        export SHOAL_HOST=ssh://admin@manager{}; {script}"#,
        manager.api_socket().display()
    )
}

fn write_application(folder: &Path, postgres: &Path) {
    let lib64 = if Path::new("/lib64").exists() { "/lib64" } else { "/lib" };
    fs::create_dir(folder).unwrap();
    for (name, content) in [
        ("compose.yml", include_str!("from_source/compose.yml")),
        ("Dockerfile", include_str!("from_source/Dockerfile")),
        ("app.py", include_str!("from_source/app.py")),
        (".dockerignore", "*.md\r\n.env\r\n"),
        (".env", &format!("GREETING=hello\nLIB64={lib64}\nPOSTGRES={}\n", postgres.display())),
    ] {
        fs::write(folder.join(name), content).unwrap();
    }
}

#[test]
fn an_application_is_built_from_its_folder_replaced_under_load_and_rolled_back() {
    let Some(postgres) = provided("SHOAL_POSTGRES", "a real database") else { return };
    let cluster = managers();
    let (manager, laptop) = (cluster.node(0), cluster.node(LAPTOP));
    let folder = laptop.data_root().join("shop");
    write_application(&folder, &postgres);
    fs::write(laptop.data_root().join("web.tar"), web_image().unwrap()).unwrap();
    // The base is on another manager than the one that builds.
    sh(laptop, &by_ssh(cluster.node(1), "shoal load -i web.tar"));
    let deploy = |before: &str, flags: &str| {
        by_ssh(
            manager,
            &format!(
                "cd shop; {before}; REPLICAS=2 shoal stack deploy {flags} -c compose.yml shop"
            ),
        )
    };
    let tasks = || sh(manager, "shoal stack ps -q shop | sort");
    let page = "curl -s --noproxy '*' -m 20 localhost:8080";

    sh_fails(laptop, &deploy(":", ""), "add --build");
    assert_eq!(
        sh(manager, "shoal stack ls --format {{.Name}}; shoal network ls -q -f name=shop"),
        ""
    );
    let assets = "head -c 3000000 /dev/urandom >assets; rm ~/logins";
    let printed = sh(laptop, &deploy(assets, "--build"));
    // The usual rule of ufw refuses the sixth login within 30 s.
    assert!(sh(laptop, "wc -l <logins").parse::<u32>().unwrap() < 6);
    assert!(printed.contains("COPY . /app/"), "{printed}");
    assert!(sh(manager, page).starts_with("hello first "));
    assert_eq!(
        sh(manager, "shoal service exec shop_web /bin/ls -A /app | grep -c env || true"),
        "0"
    );

    let before = tasks();
    // The manager has kept the large file, and asks for it again if its copy is damaged.
    let uploads_it = |change: &str| {
        sh(laptop, &deploy(&format!("{change}; rm ~/sent"), "--build"));
        fs::metadata(laptop.data_root().join("sent")).unwrap().len() > 100_000
    };
    assert!(!uploads_it("echo ignored >notes.md; touch app.py assets"));
    sh(manager, "find build/contexts -size +1M -exec truncate -s 9 {} +");
    assert!(uploads_it(":"));
    sh_fails(laptop, &deploy("echo 'RUN exit 7' >>Dockerfile", "--build"), "services.web.build");
    sh(laptop, &deploy("sed -i '$d' Dockerfile", ""));
    assert_eq!(tasks(), before);

    let urls = Vec::from_iter(
        cluster.nodes()[..LAPTOP].iter().map(|node| format!("http://{}:8080/", node.addr())),
    );
    let load = Load::from_host(cluster.client(0), 1, 20, &urls).unwrap();
    sh(laptop, &deploy("sed -i s/first/second/ app.py", "--build"));
    assert!(sh(manager, page).starts_with("hello second "));
    assert_eq!(sh(manager, "shoal service ps -q shop_db | wc -l"), "1");
    sh(laptop, &by_ssh(manager, "shoal service rollback shop_web"));
    let requests = load.stop().unwrap();
    assert_eq!(requests.lost, 0, "{requests:?}");
    let last = sh(manager, page);
    let rows: u64 = last.strip_prefix("hello first ").expect(&last).parse().unwrap();
    assert!(rows > requests.answered, "{rows} rows after {requests:?}");
}

#[test]
fn dockers_images_are_sent_without_known_layers_and_outlive_the_node_that_got_them() {
    let Some(programs) = provided("SHOAL_DOCKERD", "images of Docker's daemon") else { return };
    let cluster = managers();
    let (first, second, laptop) = (cluster.node(0), cluster.node(1), cluster.node(LAPTOP));
    let docker =
        laptop.start_dockerd_beside(&programs, &["--iptables=false", "--bridge=none"]).unwrap();
    let at_home = |script: &str| {
        let docker = format!("unix://{}", docker.display());
        let link = r#"ln -sf "$(type -P "${SHOAL_DOCKER:-docker}")" bin/docker"#;
        by_ssh(first, &format!("{link}; export DOCKER_HOST={docker}; {script}"))
    };
    let layer = |page: &str| {
        busybox_layer(busybox().unwrap(), &[("www/index.html", page.as_bytes(), 0o644)]).unwrap()
    };
    let config = json!({ "Cmd": ["httpd", "-f", "-h", "/www"], "StopSignal": "SIGKILL" });
    let build = |page: &str| {
        let archive =
            docker_archive("shop-web:latest", config.clone(), &[layer("base"), layer(page)]);
        fs::write(laptop.data_root().join("built.tar"), archive.unwrap()).unwrap();
        sh(laptop, &at_home("docker load -i built.tar"));
    };
    let file = r#"{ name: shop, services: { web: { build: ., ports: ["8080:80"], deploy: {
        update_config: { monitor: 1s }, placement: { constraints: [node.labels.web==yes] } } } } }"#;
    fs::write(laptop.data_root().join("compose.yml"), file).unwrap();
    sh(first, "shoal node update --label-add web=yes node1");
    let deploy = at_home("shoal stack deploy --send -c compose.yml shop");
    let sends = |script: &str, layers: &str| {
        let printed = sh(laptop, script);
        assert!(printed.contains(&format!("{layers} of 2 layers")), "{printed}");
    };

    sh_fails(laptop, &deploy, "`docker save` has failed");
    build("one");
    sends(&deploy, "2");
    build("two");
    sends(&deploy, "1");
    let tasks = sh(first, "shoal service ps -q shop_web");
    sends(&deploy, "0");
    assert_eq!(sh(first, "shoal service ps -q shop_web"), tasks);
    let page = "curl -s --noproxy '*' -m 2 localhost:8080";
    sh_until(second, page, "two");

    let foreign = foreign_archive("big:1", "s390x", &[layer("base")]).unwrap();
    fs::write(laptop.data_root().join("built.tar"), foreign).unwrap();
    sh_fails(
        laptop,
        &at_home("docker load -i built.tar; shoal image send big:1"),
        "--platform linux/",
    );

    second.serve_tls(&[]).unwrap();
    sh_until(second, "shoal token create ci --role deployer --stack shop >ci && echo made", "made");
    let as_deployer = |image: &str| {
        let (root, host) = (second.data_root(), second.addr());
        at_home(&format!(
            "docker tag shop-web {image}; cd {}; SHOAL_TOKEN=$(cat ci) \
             shoal -H tcp://{host}:2376 --tlsverify --tlscacert ca/ca.pem image send {image}",
            root.display()
        ))
    };
    sends(&as_deployer("shop_worker:1"), "0");
    sh(cluster.node(2), "shoal image inspect shop_worker:1");
    sh_fails(laptop, &as_deployer("blog_web:1"), "begin with shop_");

    // Only the first node has ever run the former image.
    first.power_off().unwrap();
    sh_until(second, "shoal service rollback -d shop_web", "shop_web");
    sh(second, "shoal node update --label-add web=yes node3");
    sh_until(second, page, "one");
}
