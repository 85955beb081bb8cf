//! Tasks with old certificates and ciphers, which OpenSSL plays.
use crate::{clients::*, fixture::*};
use shoal_routes::Scheme;
use std::process::Stdio;
use tokio::{net::TcpStream, process::Command};

#[tokio::test]
async fn an_old_server_is_reached_only_where_nothing_is_verified() {
    let mut f = Fixture::new(&[]).await;
    f.pool("app").scheme = Scheme::Https;
    let directory = f.directory.path().to_owned();
    let openssl = |arguments: &str| {
        let mut command = Command::new("openssl");
        command.args(arguments.split_whitespace()).current_dir(&directory).kill_on_drop(true);
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    };
    for (key, options) in [
        ("rsa:1024", "-cipher DEFAULT"),
        ("rsa:1024", "-tls1_2 -sigalgs RSA+SHA1 -cipher ECDHE-RSA-AES128-SHA"),
        ("ec -pkeyopt ec_paramgen_curve:P-256", "-tls1_2 -cipher ECDHE-ECDSA-AES256-SHA"),
        ("ec -pkeyopt ec_paramgen_curve:P-521", "-cipher DEFAULT"),
    ] {
        // Before OpenSSL 3.2 this makes a certificate of version 1.
        for step in [
            &format!("req -new -newkey {key} -nodes -subj /CN=old -keyout key -out request"),
            "x509 -req -sha1 -in request -signkey key -out certificate",
        ] {
            assert!(openssl(step).wait().await.unwrap().success(), "{step}");
        }
        let task = Task::deaf();
        let at = format!("{}:{TASK_PORT}", task.address);
        let serve = format!("s_server -www -accept {at} -cert certificate -key key");
        let _server = openssl(&format!("{serve} {options}:@SECLEVEL=0"));
        until("OpenSSL", async || TcpStream::connect(&at).await.is_ok()).await;
        f.serve("app", &[&task]).await;
        for (skips, status) in [(false, 500), (true, 200)] {
            f.settings.insecure_skip_verify = skips;
            f.send().await;
            let answer = Client::one(f.at).await.ask("GET app/", &[]).await;
            assert_eq!(answer.status, status, "{key} {options}");
        }
    }
}
