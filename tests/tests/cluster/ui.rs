//! The web page of a manager, in a real browser.

use crate::fixture::{Scene, cluster};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::{Node, patiently, provided, wait_for};
use std::{
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Child, ChildStdin, ChildStdout, Stdio},
};

/// Where the manager serves the API, as a tunnel over SSH would.
pub(crate) const ADDRESS: &str = "127.0.0.1:2375";
/// Chromium's DevTools protocol uses the file descriptors 3 and 4.
const START: &str = "exec \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>&1";
/// Tests run as root, for whom Chromium has no sandbox. The other flags keep it from requests of its
/// own.
const FLAGS: [&str; 9] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--remote-debugging-pipe",
];

/// A page in Chromium on a node. Dropping the value ends the browser.
pub(crate) struct Browser {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    calls: u64,
    /// The page's session in the protocol.
    session: Option<String>,
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Best effort: the cluster's guardian ends remaining processes.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Browser {
    pub(crate) fn open(
        program: &Path,
        node: &Node,
        files: &Path,
        url: &str,
    ) -> anyhow::Result<Browser> {
        let mut command = node.command("/bin/sh");
        command.args(["-c", START, "sh"]).arg(program).args(FLAGS);
        command.arg(format!("--user-data-dir={}", files.display())).arg("about:blank");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = child.stdin.take().context("it is piped")?;
        let output = BufReader::new(child.stdout.take().context("it is piped")?);
        let mut browser = Browser { child, input, output, calls: 0, session: None };
        let page = browser.call("Target.createTarget", json!({ "url": "about:blank" }))?;
        let page = json!({ "targetId": page["targetId"], "flatten": true });
        let attached = browser.call("Target.attachToTarget", page)?;
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        browser.call("Page.navigate", json!({ "url": url }))?;
        Ok(browser)
    }

    /// Calls a method of the protocol. Messages end with a zero byte.
    pub(crate) fn call(&mut self, method: &str, params: Value) -> anyhow::Result<Value> {
        self.calls += 1;
        let mut message = json!({ "id": self.calls, "method": method, "params": params });
        if let Some(session) = &self.session {
            message["sessionId"] = session.as_str().into();
        }
        self.input.write_all(format!("{message}\0").as_bytes())?;
        loop {
            let mut answer = Vec::new();
            self.output.read_until(0, &mut answer)?;
            ensure!(answer.pop() == Some(0), "the browser has ended");
            let mut answer: Value = serde_json::from_slice(&answer)?;
            if answer["id"] == self.calls {
                ensure!(answer["error"].is_null(), "{method}: {}", answer["error"]);
                return Ok(answer["result"].take());
            }
        }
    }

    /// The page's title and visible text.
    pub(crate) fn text(&mut self) -> anyhow::Result<String> {
        let text = self.evaluate("document.title + '\\n' + document.body.innerText")?;
        Ok(text.as_str().context("the page has no text")?.to_owned())
    }

    /// The value of a script in the page.
    pub(crate) fn evaluate(&mut self, script: &str) -> anyhow::Result<Value> {
        let question = json!({ "expression": script, "returnByValue": true });
        let mut answer = self.call("Runtime.evaluate", question)?;
        ensure!(answer["exceptionDetails"].is_null(), "{}", answer["exceptionDetails"]);
        Ok(answer["result"]["value"].take())
    }
}

#[test]
fn a_browser_shows_a_service_with_its_task_and_log_and_runs_none_of_its_texts() {
    let Some(program) = provided("SHOAL_CHROMIUM", "the web page, in a browser") else { return };
    let cluster = cluster();
    let node = cluster.node(0);
    let mut scene = Scene::on(&cluster);
    node.restart_daemon_with(&["--ui", "--host", &format!("tcp://{ADDRESS}")]).unwrap();
    const NOTE: &str = "<script>document.title='run'</script>\"&amp;'";
    const LINE: &str = "a line with <b>tags</b>";
    let label = format!("note={NOTE}");
    let print = format!("echo '{LINE}'; trap 'exit 0' TERM; while :; do sleep 1 & wait $!; done");
    scene.begin("ui-web", 1, &["--label", &label], &["sh", "-c", &print]);
    let files = cluster.directory().join("chromium");
    let url = format!("http://{ADDRESS}/ui/#service/ui-web");
    let shown = Browser::open(&program, node, &files, &url).and_then(|mut browser| {
        wait_for("the service on the page", patiently(), || {
            let text = browser.text()?;
            ensure!(text.starts_with("Shoal"), "a text was run: {text}");
            let is_running = text.lines().any(|line| {
                line.starts_with("ui-web.1\trunning\t")
                    && line.contains('%')
                    && line.ends_with("MiB\t0\t0")
            });
            ensure!(is_running && text.contains(NOTE) && text.contains(LINE), "{text}");
            Ok(())
        })
    });
    node.restart_daemon().unwrap();
    shown.unwrap();
}
