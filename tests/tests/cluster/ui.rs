//! The web page of a manager, in a real browser.

use crate::{
    fixture::{own_swarm, sh},
    night::repository_flags,
};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::{Node, patiently, provided, wait_for};
use std::{
    fs,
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
        let question = json!({ "expression": script, "returnByValue": true, "userGesture": true, "awaitPromise": true });
        let mut answer = self.call("Runtime.evaluate", question)?;
        ensure!(answer["exceptionDetails"].is_null(), "{}", answer["exceptionDetails"]);
        Ok(answer["result"]["value"].take())
    }

    /// Opens a view, and waits until a condition holds there. It may use the functions of [`READERS`].
    #[track_caller]
    fn sees(&mut self, view: &str, condition: &str) {
        let script = format!("{{ {READERS} visit('#{view}'); Boolean({condition}) }}");
        wait_for(condition, patiently(), || {
            let holds = self.evaluate(&script);
            ensure!(matches!(holds, Ok(Value::Bool(true))), "{holds:?} in\n{}", self.text()?);
            Ok(())
        })
        .unwrap();
    }
}

/// `visit` changes the view at once, so that no condition is judged in the one before.
const READERS: &str = r#"
    const visit = (hash) => {
        if (location.hash === hash) return;
        history.replaceState(null, '', hash);
        dispatchEvent(new Event('hashchange'));
    };
    const all = (query) => [...document.querySelectorAll(query)];
    const text = (query) => document.querySelector(query).innerText;
    const cell = (table, name, heading) => all(`#${table} tbody tr`).find((row) => row.cells[0].innerText.includes(name))
        .querySelector(`[data-heading="${heading}"]`).innerText.trim();
    const box = (name) => document.querySelector(`#map [data-name=${name}] rect`);
    const line = (from, to) => all('#map .call').find((one) => one.textContent.includes(`${from} → ${to}`));
    const isRed = (element, property) => {
        const [red, green, blue] = getComputedStyle(element)[property].match(/[\d.]+/g);
        return red > 2 * green && red > 2 * blue;
    };"#;

/// Each request to `web` needs the database. `pool` keeps one connection to it, and makes no other.
const SHOP: &str = r#"
x-task: &task { image: "shoal-web:1", stop_signal: SIGKILL }
x-first: &first { constraints: [node.hostname==node1] }
services:
  db:
    <<: *task
    command: [sh, -c, "nc -ll -p 6432 -e sleep 999 & httpd -f -p 5432 -h /www"]
    volumes: ["rows:/data"]
    deploy: { placement: { constraints: [node.hostname==node2] } }
  web:
    <<: *task
    command:
      - sh
      - -c
      - |
        cat >/www/cgi-bin/order <<'END'
        #!/bin/sh
        nc -w 1 db 5432 -e true 2>/dev/null && printf 'Status: 200 OK\r\n\r\n' || printf 'Status: 500 No\r\n\r\n'
        END
        chmod +x /www/cgi-bin/order; httpd -f -p 80 -h /www &
        for n in 1 2 3 4 5; do echo "<b>line</b> $$n" >&2; sleep 1; done; wait
    deploy:
      replicas: 2
      placement: *first
      labels:
        shoal.http.ports: "80"
        shoal.http.host: shop.internal
        shoal.http.users: "ada:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="
        note: "<script>document.title='run'</script>\"&amp;'"
  buyer:
    <<: *task
    command: [sh, -c, "while sleep 0.3; do timeout 3 wget -qO- http://web/cgi-bin/order; done"]
    deploy: { placement: *first }
  pool:
    <<: *task
    command: [sh, -c, "until nc -w 1 db 6432 -e sleep 999; do sleep 0.3; done"]
    deploy: { placement: *first }
  report:
    <<: *task
    deploy: { mode: replicated-job, labels: { shoal.schedule: "@every 90m" } }
volumes: { rows: {} }
"#;

#[test]
fn a_browser_shows_a_shop_in_all_views_and_leads_to_its_dead_database() {
    let Some(program) = provided("SHOAL_CHROMIUM", "the web page, in a browser") else { return };
    let cluster = own_swarm(2);
    let node = cluster.node(0);
    node.restart_daemon_with(&["--ui", "--host", &format!("tcp://{ADDRESS}")]).unwrap();
    fs::write(node.data_root().join("shop.yml"), SHOP).unwrap();
    sh(node, "shoal http enable; shoal stack deploy -c shop.yml shop");
    let (files, url) = (cluster.directory().join("chromium"), format!("http://{ADDRESS}/ui/"));
    let mut browser = Browser::open(&program, node, &files, &url).unwrap();
    the_service_has_its_log_in_order_and_its_texts_as_texts(&mut browser);
    the_views_show_the_healthy_shop(&mut browser);
    assert_eq!(browser.evaluate(include_str!("ui/outages.js")).unwrap(), json!([]));

    let repository = repository_flags(&cluster, "repository");
    a_volume_has_its_standby_and_its_backup(&mut browser, node, &repository);

    cluster.node(1).power_off().unwrap();
    // An operator opens the page when the outage has begun.
    browser.call("Page.reload", json!({})).unwrap();
    the_views_lead_to_the_database(&mut browser);
    a_command_is_copied(&mut browser);
    let phone = json!({ "width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": false });
    browser.call("Emulation.setDeviceMetricsOverride", phone).unwrap();
    browser.sees("overview", "box('shop_db').getBoundingClientRect().right < 360");
    for view in ["services", "service/shop_db", "stacks", "routes", "volumes", "schedules", "nodes"]
    {
        browser
            .sees(view, "text('td') && all('html, table').every((one) => one.scrollWidth <= 360)");
    }

    node.stop_daemon().unwrap();
    browser.sees("overview", "text('#summary').startsWith('No response')");
}

fn the_service_has_its_log_in_order_and_its_texts_as_texts(browser: &mut Browser) {
    let view = "service/shop_web";
    let whole = "text('#log').match(/<b>line<.b>/g).length === 10";
    browser.sees(view, whole);
    // Past lines arrive task by task.
    browser.sees("services", "text('#services') && !all('#log div').length");
    for condition in [
        whole,
        "all('#log div').map((one) => one.innerText.slice(0, 23)).every((time, n, times) => !n || times[n - 1] <= time)",
        "!all('#log *').some((one) => isRed(one, 'color'))",
        r"/shop_web.1\trunning\t.*%.*MiB\t0\t0/.test(text('#tasks'))",
        r"/VIP\t\d+ task/.test(text('#frontends'))",
        r#"text('dl').includes(`<script>document.title='run'</script>"&amp;'`) && document.title.startsWith('Shoal')"#,
        "text('dl').includes('shoal.http.users') && !document.body.outerHTML.includes('W6ph5')",
    ] {
        browser.sees(view, condition);
    }
}

fn the_views_show_the_healthy_shop(browser: &mut Browser) {
    for (view, condition) in [
        ("nodes", "/% of/.test(cell('nodes', 'node2', 'CPU'))"),
        (
            "nodes",
            "['Memory', 'Disk'].every((one) => /^[1-9].*B of/.test(cell('nodes', 'node2', one)))",
        ),
        ("nodes", "cell('paths', 'node2 → node1', 'State') === 'up'"),
        ("routes", "cell('routes', 'shop.internal', 'Leads to') === 'shop_web:80'"),
        (
            "routes",
            r"/^valid\s+own CA, ends in/.test(cell('routes', 'shop.internal', 'Certificate'))",
        ),
        ("volumes", "cell('volumes', 'shop_rows', 'Node') === 'node2'"),
        (
            "service/shop_db",
            "text('#mounts').includes('/data\tvolume\tshop_rows\twritable\tnode2')",
        ),
        ("service/shop_db", "cell('backends', 'shop_db.1', 'Broken/s') === '0'"),
        ("schedules", "cell('schedules', 'shop_report', 'Next run').startsWith('in ')"),
        ("stacks", "cell('stacks', 'shop', 'Tasks') === '5/5'"),
        ("stack/shop", "line('shop_buyer', 'shop_web').textContent.includes('http')"),
        ("stack/shop", "cell('history', '1', 'Result') === 'succeeded'"),
        ("revision/shop/1", "cell('revision', 'db', 'Data').includes('shop_rows')"),
        ("overview", "line('shop_web', 'shop_db').textContent.includes('tcp 5432')"),
        ("overview", "line('shop_pool', 'shop_db').textContent.includes('1 open')"),
        ("overview", "!isRed(box('shop_db'), 'fill') && !all('#causes').length"),
    ] {
        browser.sees(view, condition);
    }
}

fn a_volume_has_its_standby_and_its_backup(browser: &mut Browser, node: &Node, repository: &str) {
    sh(
        node,
        "shoal service create -d --name mail -l shoal.standby=5s -l shoal.backup=@daily --mount src=letters,dst=/data shoal-web:1",
    );
    sh(node, &format!("shoal backup enable {repository}"));
    for condition in [
        "cell('volumes', 'shop_rows', 'Standby') === 'none' && cell('volumes', 'shop_rows', 'Last backup') === 'never'",
        r"/^node\d\s+copied/.test(cell('volumes', 'letters', 'Standby'))",
        "['Last backup', 'Last tested restore'].every((one) => cell('volumes', 'letters', one).endsWith(' ago'))",
        "cell('copies', 'letters', 'Kind') === 'standby' && cell('copies', 'letters', 'Size').endsWith('B')",
    ] {
        browser.sees("volumes", condition);
    }
    sh(node, "shoal service rm mail; shoal backup disable");
}

fn the_views_lead_to_the_database(browser: &mut Browser) {
    for (view, condition) in [
        (
            "services",
            "['shop_web', 'shop_db'].every((name) => cell('services', name, 'Errors/s') > 0)",
        ),
        ("overview", "/^Likely cause: shop_db .node2 is down.*shop_web/.test(text('#causes'))"),
        ("overview", "isRed(box('shop_db'), 'fill') && !isRed(box('shop_web'), 'fill')"),
        ("overview", "isRed(line('shop_web', 'shop_db').firstChild, 'stroke')"),
        ("volumes", "cell('volumes', 'shop_rows', 'Copy') === 'current, node is down'"),
        ("nodes", "cell('nodes', 'node2', 'State').startsWith('down')"),
    ] {
        browser.sees(view, condition);
    }
}

/// Pastes it into the filter, which the next view empties.
fn a_command_is_copied(browser: &mut Browser) {
    browser.call("Emulation.setFocusEmulationEnabled", json!({ "enabled": true })).unwrap();
    browser.sees(
        "nodes",
        "all('#findings code').some((one) => one.innerText.startsWith('shoal node '))",
    );
    let click = "{ const button = document.querySelector('#findings [data-copy]');
        button.click(); button.previousSibling.innerText }";
    let command = browser.evaluate(click).unwrap();
    wait_for("the command in the clipboard", patiently(), || {
        browser.evaluate("filter.focus(); filter.select()")?;
        browser
            .call("Input.dispatchKeyEvent", json!({ "type": "keyDown", "commands": ["paste"] }))?;
        ensure!(browser.evaluate("filter.value")? == command, "it is not {command}");
        Ok(())
    })
    .unwrap();
}
