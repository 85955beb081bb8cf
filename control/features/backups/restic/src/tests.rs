use super::*;
use std::{os::unix::process::ExitStatusExt, process::ExitStatus};

fn restic(password: &str, environment: &str) -> Restic {
    let [location, password, environment] =
        ["rest:https://me:in-the-url@host/", password, environment]
            .map(|text| text.as_bytes().to_vec().into());
    Restic { repository: Repository { location, password, environment }, cache: None }
}

#[test]
fn a_version_that_would_store_half_an_archive_is_named() {
    let error = check_version("restic 0.14.0 compiled with go1.19.8 on linux/amd64").unwrap_err();
    assert_eq!(error.to_string(), "restic 0.14.0 is too old");
    assert!(
        ["restic 0.17.0", "restic 0.18.1-dev (x)", "restic 1.0.0"]
            .iter()
            .all(|it| check_version(it).is_ok())
    );
    assert!(check_version("").is_err());
}

#[test]
fn files_are_read_as_people_save_them() {
    let saved = restic("\u{feff}open sesame\r\n", "\u{feff}# S3\r\nexport KEY=\"a b\"\r\n\r\n");
    assert_eq!(
        (saved.password().unwrap(), saved.variables().unwrap()),
        ("open sesame", vec![("KEY", "a b")])
    );
    assert_eq!(
        restic("a", "A=b#c # old\nB='d #e'\t# new\nC=#f").variables().unwrap(),
        [("A", "b#c"), ("B", "d #e"), ("C", "#f")]
    );
    assert!(restic("\n", "").password().is_err());
    assert_eq!(
        restic("a", "A=1\nhunter22").variables().unwrap_err().to_string(),
        "line 2 of the env file is not NAME=VALUE"
    );
}

#[tokio::test]
async fn an_error_has_restics_words_without_secrets() {
    let script = r#"echo '{"message":"password1 key-of-s3"}' >&2; echo in-the-url >&2; exit 1"#;
    let running = Running::start(Command::new("sh").args(["-c", script])).unwrap();
    let error = restic("password1", "KEY=key-of-s3").finish(running).await.unwrap_err();
    assert_eq!(error.to_string(), "restic has failed: *** ***; ***");
    assert!(matches!(ResticError::of(ExitStatus::from_raw(11 << 8), "", &[]), ResticError::Locked));
}

#[tokio::test]
async fn a_timeout_names_what_restic_was_retrying() {
    let script =
        "echo 'Stat(<config/>) returned error, retrying after 2.8s: no bucket for key-of-s3' >&2
        echo; exec sleep 60";
    let mut running =
        Running::start(Command::new("sh").args(["-c", script]).stdout(Stdio::piped())).unwrap();
    running.stdout.as_mut().unwrap().read_u8().await.unwrap();
    let error =
        restic("password1", "KEY=key-of-s3").output(running, Duration::ZERO).await.unwrap_err();
    assert_eq!(error.to_string(), "the repository cannot be reached: no bucket for ***");
}

#[tokio::test]
async fn restic_has_the_same_priority_whichever_thread_starts_it() {
    // Only root could raise the priority.
    let own = rustix::process::getpriority_process(None).unwrap() + 2;
    rustix::process::setpriority_process(None, own).unwrap();
    let shown = in_background("nice").output().await.unwrap().stdout;
    assert_eq!(shown, format!("{}\n", own.clamp(NICE, 19)).as_bytes());
}

#[test]
fn a_series_is_read_back_from_its_file_and_a_volume_keeps_its_plain_name() {
    assert_eq!(file("shop_rows@shop_db"), "/shop_rows@shop_db.tar");
    for series in ["rows@db", "@state", "/srv/50%2F a@b.c@db", "db.1:/var/db@db"] {
        let listed = serde_json::json!({
            "id": "a", "hostname": "ours", "time": "2026-12-31T23:00:00.5+01:00",
            "paths": [file(series)], "tags": ["shoal", "sequence=7"],
        });
        let stored = names::parse(&listed).unwrap();
        assert_eq!(stored.snapshot.series, series);
        assert_eq!(stored.set_size, 1);
        assert!(names::flags(&stored).contains(&"--tag=sequence=7".to_owned()));
        assert!(names::flags(&stored).contains(&"--time=2026-12-31 22:00:00.5".to_owned()));
    }
}

#[tokio::test]
async fn a_locking_command_has_the_clusters_name_and_ends_with_the_daemon() {
    let mut command = Command::new("sh");
    command.args(["-c", locks::LAUNCHER, &locks::host_name("ours")]);
    command.args(["env", "--default-signal=INT", "sh", "-c", "uname -n; exec sleep 60"]);
    let mut running = Running::start(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
    let mut lines = BufReader::new(running.stdout.take().unwrap()).lines();
    assert_eq!(lines.next_line().await.unwrap().unwrap(), "shoal-ours");
    assert_eq!(running.wait().await.unwrap().0.signal(), Some(2));
}

#[tokio::test(start_paused = true)]
async fn a_restore_waits_for_the_list_of_snapshots_however_long_it_takes() {
    let programs = tempfile::tempdir().unwrap();
    // Another test's child could inherit a descriptor that this process writes the script with.
    let install = r"printf '#!/bin/sh\nexec sleep 600\n' >restic; chmod +x restic";
    let mut shell = std::process::Command::new("sh");
    assert!(shell.args(["-c", install]).current_dir(&programs).status().unwrap().success());
    let slow = restic("a", &format!("PATH={}:/usr/bin:/bin", programs.path().display()));
    let listed = timeout(100 * STALL, slow.snapshots_to_restore()).await;
    assert!(listed.is_err(), "{listed:?}");
}
