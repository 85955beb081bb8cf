//! Ports that are listed for the mesh, but whose callers do not speak HTTP.
use super::*;
use tokio::time::sleep;

const REMEDY: &str = "remove it from the service's label shoal.http.ports";

impl Between {
    fn warnings(&self) -> Vec<String> {
        let log = std::fs::read_to_string(&self.launch.log).unwrap();
        log.lines().filter(|line| line.contains(REMEDY)).map(str::to_owned).collect()
    }

    async fn first_warning(&self) -> String {
        let written = async {
            while self.warnings().is_empty() {
                sleep(10 * MS).await;
            }
        };
        timeout(PATIENCE, written).await.unwrap();
        self.warnings().remove(0)
    }
}

#[tokio::test]
async fn a_caller_that_waits_for_a_greeting_causes_a_warning_and_may_still_send_a_request() {
    let (f, [_task]) = Between::new().await;
    let waiting = tcp(f.at).await;
    let warning = f.first_warning().await;
    for part in ["sent nothing", "\"app\"", "\"web\"", &TASK_PORT.to_string()] {
        assert!(warning.contains(part), "{warning}");
    }
    assert_eq!(Client::over(waiting, false).await.ask("GET app/", &[]).await.status, 200);
}

#[tokio::test]
async fn data_of_another_protocol_causes_one_warning_even_if_the_tasks_change() {
    // The start of a TLS handshake, a command in a line, and what could still become a method.
    for data in ["\x16\x03\x01\x02\x00\x01", "get key\r\n", "hello"] {
        let (mut f, [first, second]) = Between::new().await;
        half_closed(f.at, data).await;
        let warning = f.first_warning().await;
        assert!(warning.contains("not an HTTP request"), "{warning}");
        for task in [&first, &second] {
            f.serve("app", &[task]).await;
            half_closed(f.at, data).await;
        }
        assert_eq!(f.warnings().len(), 1, "{data:?}");
    }
}

#[tokio::test]
async fn port_checks_and_the_callers_of_a_port_that_has_served_http_cause_no_warning() {
    let (f, [_task]) = Between::new().await;
    half_closed(f.at, "").await;
    assert_eq!(f.client(false).await.ask("GET app/", &[]).await.status, 200);
    let _pooled = tcp(f.at).await;
    half_closed(f.at, "get key\r\n").await;
    sleep(700 * MS).await;
    assert_eq!(f.warnings(), [""; 0]);
}
