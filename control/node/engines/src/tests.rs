use super::{Docker, docker_report, writers::is_rival};
use serde_json::json;
use shoal_model::{
    data::DataId,
    engines::{ContainerMount, DockerState, EngineReport},
};
use std::fs;
use tempfile::TempDir;

struct Host(TempDir);

impl Host {
    /// Docker's files, with a container that ran when they were last written.
    fn with_docker(data_root: &str) -> Host {
        let host = Host(TempDir::new().unwrap());
        let config = json!({
            "Name": "/shop-db-1",
            "State": { "Running": true, "Pid": 77 },
            "HasBeenStartedBefore": true,
            "Config": { "Image": "postgres:15", "Labels": {
                "com.docker.compose.project": "shop",
                "com.docker.compose.service": "db",
                "com.docker.compose.oneoff": "False",
            }},
            "MountPoints": {
                "/data": { "Type": "bind", "Source": "/srv/shop/data/", "RW": true },
                "/host": { "Type": "bind", "Source": "/", "RW": true },
                "/rows": { "Type": "volume", "Name": "shop_rows", "Driver": "local", "RW": true },
            },
        });
        for (path, content) in [
            ("containers/c0ffee/config.v2.json", config.to_string().as_str()),
            ("containers/c0ffee/hostconfig.json", r#"{"RestartPolicy":{"Name":"always"}}"#),
            ("volumes/metadata.db", ""),
            ("volumes/shop_rows/_data/row", "1"),
            ("volumes/smb/opts.json", r#"{"MountDevice":"//nas/a","MountOpts":"password=pw"}"#),
        ] {
            host.write(&format!("{data_root}/{path}"), content);
        }
        host
    }

    fn write(&self, path: &str, content: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn report(&self) -> EngineReport {
        docker_report(self.0.path())
    }
}

#[test]
fn a_stopped_docker_still_has_volumes_and_containers_that_return() {
    let report = Host::with_docker("var/lib/docker").report();
    assert_eq!(report.docker, DockerState::Stopped);
    assert_eq!(report.volumes.iter().filter(|volume| !volume.is_empty).count(), 2);
    assert!(!format!("{report:?}").contains("password"));
    let db = report.containers_of("shop").next().unwrap();
    assert!(!db.is_running && db.starts_at_boot);
    let writes = ["/srv/shop/data/pg", "/srv/blog", "shop_rows"];
    assert_eq!(writes.map(|name| db.writes(&DataId::parse(name))), [true, false, false]);
}

#[test]
fn docker_is_found_by_its_settings_or_its_arguments() {
    let host = Host::with_docker("mnt/docker");
    host.write("var/lib/docker/volumes/of_shoal/_data/row", "1");
    assert_eq!(host.report(), EngineReport::default());
    host.write("etc/docker/daemon.json", r#"{"data-root":"/mnt/docker"}"#);
    host.write("var/run/docker.pid", "5");
    host.write("proc/5/cmdline", "dockerd\0--data-root=/mnt/docker\0-H\0unix:///run/d.sock\0");
    host.write("proc/5/comm", "shoal\n");
    assert_eq!(host.report().docker, DockerState::Stopped);
    host.write("etc/docker/daemon.json", "");
    host.write("proc/5/comm", "dockerd\n");
    assert!(host.report().containers[0].is_running);
    let docker = Docker::find_below(host.0.path()).unwrap().unwrap();
    assert_eq!(docker.socket, Some(host.0.path().join("run/d.sock")));
}

#[test]
fn a_damaged_file_is_reported_and_hides_no_other_container() {
    let host = Host::with_docker("var/lib/docker");
    host.write("var/lib/docker/containers/bad/config.v2.json", "{");
    let report = host.report();
    assert!(matches!(report.docker, DockerState::Unreadable(why) if why.contains("bad/config")));
    assert_eq!(report.containers.len(), 1);
}

#[test]
fn only_another_instance_on_the_same_data_is_a_second_writer() {
    let host = Host::with_docker("var/lib/docker");
    let rivals = |image: &str, path: &str, target: &str| {
        let mount =
            ContainerMount { path: path.into(), target: target.into(), ..Default::default() };
        is_rival(&host.report().containers[0], image, &mount)
    };
    assert!(!rivals("postgres:15", "/srv/shop/data", "/data"), "it does not run");
    host.write("proc/77/cgroup", "0::/system.slice/docker-c0ffee.scope");
    assert!(rivals("postgres:16", "/srv/shop/data", "/data"));
    assert!(rivals("postgres:15@sha256:1", "/srv/shop/data", "/pg"));
    assert!(!rivals("restic:1", "/srv/shop/data", "/source"));
    assert!(!rivals("postgres:15", "/srv/blog/data", "/data"));
}

#[test]
fn a_project_that_is_down_has_left_images_and_networks() {
    let host = Host::with_docker("var/lib/docker");
    let names = json!({ "Repositories": { "db": { "db:15": "1", "db@sha256:2": "1" } } });
    host.write("var/lib/docker/image/overlay2/repositories.json", &names.to_string());
    let network = json!({ "labels": { "com.docker.compose.project": "blog" } });
    host.write("var/lib/docker/network/files/local-kv.db", &format!("\0\0{network}\0"));
    let report = host.report();
    assert_eq!(Vec::from_iter(report.images), ["db:15"]);
    assert_eq!(Vec::from_iter(report.projects), ["blog"]);
}
