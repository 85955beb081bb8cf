// Shows the cluster, from the API's JSON. All texts of users go through `textContent`.
'use strict';

// Pause between requests, ms. After slow answers it is longer, as they are work for the manager.
const PAUSE = 2000;
const SLOW_FACTOR = 4;
// Rows of a table. The rest is counted.
const MAX_ROWS = 50;
const MAX_FINDINGS = 20;
const MAX_LOG_LINES = 500;
const LOG_OPTIONS = 'stdout=1&stderr=1&follow=1&timestamps=1&details=1&tail=100';
// New connections are counted for so many pauses. A pair of services without any for
// `FORGET` pauses leaves the table.
const WINDOW = 5;
const FORGET = 30;
// The time that a plot shows, seconds.
const PLOTTED = 300;

const $ = (id) => document.getElementById(id);
const collator = new Intl.Collator('en', { numeric: true });
const byName = (a, b) => collator.compare(a, b);

const state = {
  status: null,
  nodes: [],
  services: [],
  load: {},
  rates: { services: new Map(), tasks: new Map() },
  calls: null,
  // The chosen service's name, its tasks and its requests.
  chosen: null,
  tasks: [],
  chosenCalls: null,
  // The last two readings of what its tasks use.
  usage: [{}, {}],
};

// ---------------------------------------------------------------- requests

// Causes of failures by what they concern.
const errors = new Map();

function report(what, error) {
  if (error) errors.set(what, `${what}: ${error.message}`);
  else errors.delete(what);
  const shown = [...errors.values()];
  const list = $('errors');
  // An unchanged list is left alone, so that it is not read out again.
  if (shown.join('\n') === [...list.children].map((item) => item.textContent).join('\n')) return;
  list.replaceChildren(...shown.map((text) => element('li', text)));
}

async function request(path, signal) {
  let response;
  try {
    response = await fetch(`../${path}`, { cache: 'no-store', signal });
  } catch (error) {
    if (error.name === 'AbortError') throw error;
    throw new Error('the manager does not answer; is the tunnel or the connection up?');
  }
  if (response.ok) return response;
  const text = await response.text();
  let message = text;
  try {
    message = JSON.parse(text).message ?? text;
  } catch {
    // Not from the API, but perhaps from a proxy before it.
  }
  throw new Error(message || `status ${response.status}`);
}

// Gets JSON. A failure is shown, and the earlier value stays.
async function load(what, path, use) {
  try {
    use(await (await request(path)).json());
    report(what, null);
  } catch (error) {
    report(what, error);
  }
}

async function refresh() {
  const requests = [
    load('Status', 'shoal/status', (status) => { state.status = status; }),
    load('Nodes', 'nodes', (nodes) => { state.nodes = nodes; }),
    load('Services', 'services?status=1', (services) => { state.services = services; }),
    load('Load of the nodes', 'shoal/load', (loads) => { state.load = loads; }),
    load('Traffic', 'shoal/balancers', ({ Balancers, Missing }) => {
      state.rates = rates(Object.values(Balancers));
      const names = Missing.map(({ Node }) => Node).join(', ');
      report('Traffic of some nodes', names && new Error(`no answer from ${names}`));
    }),
    load('Requests', 'shoal/requests?history=1', (calls) => { state.calls = calls; }),
  ];
  const { chosen } = state;
  if (chosen !== null) {
    const filters = encodeURIComponent(JSON.stringify({ service: [chosen] }));
    requests.push(load('Tasks', `tasks?filters=${filters}`, (tasks) => {
      if (state.chosen !== chosen) return;
      state.tasks = tasks;
      // Its lines name tasks.
      log.follow(`services/${encodeURIComponent(chosen)}/logs?${LOG_OPTIONS}`);
    }));
    requests.push(load('Usage of tasks', `shoal/usage/${encodeURIComponent(chosen)}`, (usage) => {
      state.usage = [state.usage[1], usage];
    }));
    const path = `shoal/requests?history=1&service=${encodeURIComponent(chosen)}`;
    requests.push(load('Requests by task', path, (calls) => {
      if (state.chosen === chosen) state.chosenCalls = calls;
    }));
  } else {
    report('Tasks', null);
    report('Requests by task', null);
    report('Usage of tasks', null);
  }
  await Promise.all(requests);
}

// ---------------------------------------------------------------- rates

// The last counters by node and task. They are of one node each, as nodes count by themselves.
const counters = new Map();

// Sums of all nodes, by name of the service and by id of the task.
function rates(balancers) {
  const all = { services: new Map(), tasks: new Map() };
  for (const balancer of balancers) {
    const before = counters.get(balancer.Node) ?? { time: 0, tasks: new Map() };
    const seconds = (balancer.TimeNano - before.time) / 1e9;
    const now = new Map();
    for (const service of balancer.Services) {
      const sum = entry(all.services, service.Name, () => ({ connections: 0, errors: 0, bytes: 0 }));
      for (const task of service.Backends) {
        const traffic = task.Traffic;
        const count = {
          connections: task.Connections,
          errors: task.Refused + task.Unanswered,
          bytes: traffic ? traffic.ReceivedBytes + traffic.SentBytes : 0,
        };
        now.set(task.ID, count);
        const known = before.tasks.get(task.ID);
        const total = entry(all.tasks, task.ID, () => ({
          ID: task.ID, name: task.Name, node: task.Node, service: service.Name,
          states: new Map(), active: 0, connections: 0, errors: 0, bytes: 0, bytesRate: 0,
        }));
        total.active += task.Active;
        entry(total.states, task.State, () => []).push(balancer.Node);
        for (const key of ['connections', 'errors', 'bytes']) {
          total[key] += count[key];
          // A counter that has decreased was reset.
          const rate = known && seconds > 0 ? Math.max(0, count[key] - known[key]) / seconds : 0;
          sum[key] += rate;
          if (key === 'bytes') total.bytesRate += rate;
        }
      }
    }
    counters.set(balancer.Node, { time: balancer.TimeNano, tasks: now });
  }
  return all;
}

function entry(map, key, make) {
  if (!map.has(key)) map.set(key, make());
  return map.get(key);
}

// ---------------------------------------------------------------- streams

// A response that goes on. `read` gets each piece, and the stream begins anew when it has ended.
class Stream {
  constructor(what, read) {
    this.what = what;
    this.read = read;
    this.path = null;
    this.abort = null;
  }

  // Follows a path from now on. `null`: none.
  follow(path) {
    if (path === this.path) return;
    this.stop();
    this.path = path;
    report(this.what, null);
    this.resume();
  }

  stop() {
    this.abort?.abort();
    this.abort = null;
  }

  async resume() {
    if (this.path === null || this.abort) return;
    const abort = new AbortController();
    this.abort = abort;
    try {
      const response = await request(this.path, abort.signal);
      report(this.what, null);
      await this.read(response);
    } catch (error) {
      if (!abort.signal.aborted) report(this.what, error);
    }
    if (this.abort === abort) this.abort = null;
  }
}

// Lines of a stream of text.
async function* lines(response) {
  const decoder = new TextDecoder();
  let rest = '';
  for await (const bytes of pieces(response)) {
    const all = (rest + decoder.decode(bytes, { stream: true })).split('\n');
    rest = all.pop();
    yield* all;
  }
  if (rest !== '') yield rest;
}

async function* pieces(response) {
  const reader = response.body.getReader();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    yield value;
  }
}

// Pairs of services that have connected: `counts` has a number for each of the last pauses.
const pairs = new Map();

const flows = new Stream('Connections', async (response) => {
  for await (const line of lines(response)) {
    const flow = JSON.parse(line);
    if (flow.Lost !== undefined) continue;
    const from = end(flow.Source);
    const to = flow.Backend?.Service ?? end(flow.Destination);
    const pair = entry(pairs, JSON.stringify([from, to]), () => ({
      from, to, fresh: 0, failed: 0, counts: [], failures: [], reason: '', idle: 0,
    }));
    if (flow.Verdict === 'forwarded') {
      pair.fresh += 1;
    } else {
      pair.failed += 1;
      pair.reason = [flow.Verdict, flow.Reason].filter(Boolean).join(': ');
    }
  }
});

function end({ Service, Node, Address }) {
  return Service ?? Node ?? (Address ? 'outside' : 'unknown');
}

function countPairs() {
  for (const [key, pair] of pairs) {
    pair.idle = pair.fresh + pair.failed > 0 ? 0 : pair.idle + 1;
    pair.counts = [...pair.counts, pair.fresh].slice(-WINDOW);
    pair.failures = [...pair.failures, pair.failed].slice(-WINDOW);
    pair.fresh = 0;
    pair.failed = 0;
    if (pair.idle > FORGET) pairs.delete(key);
  }
}

const log = new Stream('Log', async (response) => {
  $('log').replaceChildren();
  // Containers with a terminal have one stream, without frames.
  if (response.headers.get('Content-Type')?.includes('raw-stream')) {
    for await (const line of lines(response)) addLogLine(line, false);
    return;
  }
  let rest = new Uint8Array();
  for await (const piece of pieces(response)) {
    const bytes = new Uint8Array(rest.length + piece.length);
    bytes.set(rest);
    bytes.set(piece, rest.length);
    let at = 0;
    // A frame: the stream's number, three zeros, the length, the line.
    while (at + 8 <= bytes.length) {
      const length = new DataView(bytes.buffer, at + 4).getUint32(0);
      if (at + 8 + length > bytes.length) break;
      const line = new TextDecoder().decode(bytes.subarray(at + 8, at + 8 + length));
      if (bytes[at] === 3) throw new Error(line.trim());
      addLogLine(line.replace(/\n$/, ''), bytes[at] === 2);
      at += 8 + length;
    }
    rest = bytes.slice(at);
  }
});

// A line is `TIME DETAILS TEXT`, and the details name the task.
function addLogLine(line, isError) {
  const [, time, details, text] = /^(\S*) (\S*) ?([^]*)$/.exec(line) ?? [null, '', '', line];
  const id = new URLSearchParams(details.replaceAll(',', '&')).get('com.docker.swarm.task.id');
  const view = $('log');
  const atEnd = view.scrollTop + view.clientHeight >= view.scrollHeight - 5;
  const row = element('div', text, isError ? 'bad' : '');
  row.prepend(element('span', `${time.slice(0, 19).replace('T', ' ')} ${taskName(id)}  `));
  view.append(row);
  while (view.children.length > MAX_LOG_LINES) view.firstChild.remove();
  if (atEnd) view.scrollTop = view.scrollHeight;
}

function taskName(id) {
  const task = state.tasks.find((one) => one.ID === id);
  return task ? nameOf(task) : (id ?? '').slice(0, 12);
}

// ---------------------------------------------------------------- the page

function element(tag, text, className = '') {
  const made = document.createElement(tag);
  made.textContent = text;
  if (className) made.className = className;
  return made;
}

// Fills a table. Rows keep their elements, and so focus and selection. A cell is a text, or has
// `text`, `kind` (a class), `href`, `share` (0 to 1) for a bar, or `picture` for a plot after the text.
function fill(id, rows, total = rows.length) {
  const table = $(id);
  const headings = [...table.tHead.rows[0].cells].map((cell) => cell.textContent);
  const body = table.tBodies[0];
  const focused = document.activeElement;
  const present = new Map([...body.rows].map((row) => [row.dataset.key, row]));
  const shown = rows.slice(0, MAX_ROWS);
  const keys = new Set(shown.map((row) => row.key));
  for (const [key, row] of present) if (!keys.has(key)) row.remove();
  shown.forEach(({ key, cells }, index) => {
    const row = present.get(key) ?? document.createElement('tr');
    row.dataset.key = key;
    cells.forEach((cell, column) => {
      const place = row.cells[column] ?? row.insertCell();
      place.dataset.heading = headings[column];
      put(place, cell);
    });
    if (body.rows[index] !== row) body.insertBefore(row, body.rows[index] ?? null);
  });
  if (focused !== document.activeElement && focused?.isConnected) focused.focus();
  const rest = total - shown.length;
  let note = '';
  if (rest > 0) note = `and ${rest} more`;
  else if (total === 0) note = 'none';
  setText(table.nextElementSibling, note);
}

function put(place, cell) {
  const { text = '', kind = '', href, share, picture } = typeof cell === 'object' ? cell : { text: cell };
  const className = text === '' && share === undefined ? 'empty' : kind;
  if (place.className !== className) place.className = className;
  if (share !== undefined) {
    if (!place.firstElementChild) place.replaceChildren(document.createElement('meter'));
    place.firstElementChild.value = share;
  } else if (picture !== undefined) {
    if (!place.firstElementChild) place.replaceChildren(document.createElement('span'));
    setText(place.firstElementChild, text);
    place.children[1]?.remove();
    place.append(picture);
  } else if (href !== undefined) {
    if (!place.firstElementChild) place.replaceChildren(document.createElement('a'));
    if (place.firstElementChild.getAttribute('href') !== href) place.firstElementChild.href = href;
    setText(place.firstElementChild, text);
  } else {
    setText(place, text);
  }
}

function setText(place, text) {
  if (place.textContent !== String(text)) place.textContent = text;
}

function draw() {
  drawStatus();
  drawServices();
  drawCalls();
  drawTraffic();
  drawNodes();
  drawChosen();
}

// The words of `shoal status`.
function drawStatus() {
  const { status } = state;
  if (!status) return;
  const count = (severity) => status.Findings.filter((one) => one.Severity === severity).length;
  const [critical, warnings] = [count('critical'), count('warning')];
  const isHealthy = critical + warnings === 0;
  const sizes = status.Cluster;
  let text;
  if (!sizes) {
    text = isHealthy
      ? 'This node is healthy. Only managers know the whole cluster.'
      : 'This node knows only this of the cluster:';
  } else {
    text = isHealthy
      ? 'The cluster is healthy: '
      : `The cluster is not healthy (${critical} critical, ${warnings} warnings): `;
    text += `${sizes.ReadyNodes} of ${sizes.Nodes} nodes are ready; managers: ${sizes.Managers}, `
      + `services: ${sizes.Services}, running tasks: ${sizes.RunningTasks}`;
  }
  setText($('summary'), text);
  $('summary').className = isHealthy ? 'good' : 'bad';
  document.title = isHealthy ? 'Shoal' : 'Shoal: not healthy';
  const shown = status.Findings.slice(0, MAX_FINDINGS).map((finding) => {
    const { Severity, Object: object, What, SinceNano, Remedy } = finding;
    const since = SinceNano === undefined ? '' : ` (for ${age(status.TimeNano / 1e6 - SinceNano / 1e6)})`;
    const item = element('li', '', Severity);
    item.append(
      element('strong', `${Severity}: ${object}${since}`),
      element('span', What),
      element('span', `What to do: ${Remedy}`),
    );
    return item;
  });
  const rest = status.Findings.length + status.Omitted - shown.length;
  if (rest > 0) shown.push(element('li', `and ${rest} more, which shoal status --all shows`));
  $('findings').replaceChildren(...shown);
}

function drawServices() {
  const words = $('filter').value.trim().toLowerCase();
  const matching = state.services.filter(({ Spec }) => {
    const labels = Object.entries(Spec.Labels ?? {}).map(([key, value]) => `${key}=${value}`);
    return [Spec.Name, image(Spec), ...labels].some((text) => text.toLowerCase().includes(words));
  });
  const none = { connections: 0, errors: 0, bytes: 0 };
  const rate = (service) => state.rates.services.get(service.Spec.Name) ?? none;
  matching.sort((a, b) => byName(a.Spec.Name, b.Spec.Name));
  if ($('order').value === 'traffic') {
    const busy = (service) => rate(service).bytes + rate(service).connections;
    matching.sort((a, b) => busy(b) - busy(a));
  }
  fill('services', matching.slice(0, MAX_ROWS).map((service) => {
    const { connections, errors: failed, bytes } = rate(service);
    const update = service.UpdateStatus;
    const stuck = update?.State?.includes('paused');
    return {
      key: service.ID,
      cells: [
        { text: service.Spec.Name, href: link(service.Spec.Name) },
        replicas(service),
        image(service.Spec),
        ports(service),
        { text: update?.State ?? '', kind: stuck ? 'bad' : '' },
        number(connections),
        { text: number(failed), kind: failed > 0 ? 'bad' : '' },
        size(bytes),
      ],
    };
  }), matching.length);
}

const link = (service) => `#service/${encodeURIComponent(service)}`;
// Digests are long, and say little to people.
const image = (spec) => (spec.TaskTemplate?.ContainerSpec?.Image ?? '').split('@')[0];

function replicas({ Spec, ServiceStatus: status }) {
  if (!status) return '';
  const isJob = Spec.Mode?.ReplicatedJob || Spec.Mode?.GlobalJob;
  const done = isJob ? `, ${status.CompletedTasks ?? 0} completed` : '';
  const [running, desired] = [status.RunningTasks ?? 0, status.DesiredTasks ?? 0];
  return { text: `${running}/${desired}${done}`, kind: !isJob && running < desired ? 'warning' : '' };
}

function ports({ Endpoint }) {
  const all = (Endpoint?.Ports ?? []).map((port) => {
    const where = port.PublishMode === 'host' ? ' on its node' : '';
    return `${port.PublishedPort ?? 'any'}→${port.TargetPort}/${port.Protocol}${where}`;
  });
  return all.join(', ');
}

function drawCalls() {
  const { calls } = state;
  if (!calls) return;
  const { Pairs: all, MissingNodes: missing } = calls;
  $('no-calls').hidden = all.length > 0;
  $('calls').hidden = all.length === 0;
  setText($('calls-gaps'), [
    missing.length > 0 && `No requests are reported by ${missing.join(', ')}.`,
    calls.Truncated && 'There are more pairs or tasks than are counted.',
    all.length > MAX_DRAWN && `The map has ${MAX_DRAWN} of ${all.length} pairs: those with errors, and the busiest.`,
  ].filter(Boolean).join(' '));
  drawMap(all.map((pair) => ({
    key: pairKey(pair),
    from: pair.Caller,
    to: pair.Service,
    rate: pair.Rate,
    isFailing: pair.ErrorRate > 0,
    label: pair.ErrorRate > 0 ? `✕ ${percent(errorShare(pair))}` : `${number(pair.Rate)}/s`,
    title: `${pair.Caller} → ${pair.Service}: ${number(pair.Rate)} requests/s, ${percent(errorShare(pair))} errors, `
      + `median ${latency(pair.MedianMicros)}, 99th percentile ${latency(pair.P99Micros)}`,
  })), (name) => {
    const inward = all.filter((pair) => pair.Service === name && pair.Rate > 0);
    const rate = inward.reduce((sum, pair) => sum + pair.Rate, 0);
    // Percentiles do not add up, so it is that of the caller who waits longest.
    const slowest = Math.max(...inward.map((pair) => pair.P99Micros ?? 0));
    return { href: linkIfService(name), note: rate > 0 ? `${number(rate)}/s · p99 ${latency(slowest)}` : '' };
  });
  fillPairs('pairs', calls);
}

const pairKey = (pair) => JSON.stringify([pair.Caller, pair.Service]);
const errorShare = ({ Rate, ErrorRate }) => (Rate > 0 ? ErrorRate / Rate : 0);
const linkIfService = (name) => (state.services.some(({ Spec }) => Spec.Name === name) ? link(name) : undefined);

function fillPairs(id, calls) {
  fill(id, calls.Pairs.slice(0, MAX_ROWS).map((pair) => ({
    key: pairKey(pair),
    cells: [...[pair.Caller, pair.Service].map((text) => ({ text, href: linkIfService(text) })), ...figures(pair, calls)],
  })), calls.Pairs.length);
}

// The cells of a pair or a task: each figure with its plot.
function figures(now, { StepSeconds }) {
  const cell = (read, write, kind = '') => {
    const values = (now.History ?? []).map(read);
    const title = `at most ${write(Math.max(0, ...values.map((value) => value ?? 0)))}`;
    return { text: write(read(now)), kind, picture: plot(values, PLOTTED / StepSeconds, title) };
  };
  return [
    cell((point) => point.Rate, number),
    cell(errorShare, percent, now.ErrorRate > 0 ? 'bad' : ''),
    cell((point) => point.MedianMicros, latency),
    cell((point) => point.P99Micros, latency),
  ];
}

function drawChosenCalls() {
  const calls = state.chosenCalls;
  $('chosen-requests').hidden = !calls?.Pairs.length;
  if (!calls) return;
  fillPairs('chosen-pairs', calls);
  fill('chosen-tasks', calls.Tasks.slice(0, MAX_ROWS).map((task) => ({
    key: task.ID,
    cells: [task.Name.split('.').slice(0, -1).join('.'), task.Node, ...figures(task, calls)],
  })), calls.Tasks.length);
}

function drawTraffic() {
  const sum = (counts) => counts.reduce((all, one) => all + one, 0);
  const perSecond = (counts) => sum(counts) / (Math.max(counts.length, 1) * (PAUSE / 1000));
  const rows = [...pairs.values()].map((pair) => ({
    ...pair,
    rate: perSecond(pair.counts),
    failing: perSecond(pair.failures),
    bytes: state.rates.services.get(pair.to)?.bytes ?? 0,
  }));
  rows.sort((a, b) => b.bytes - a.bytes || b.rate - a.rate || byName(a.from, b.from));
  const all = sum(rows.map((row) => row.rate)) || 1;
  fill('traffic', rows.map((row) => ({
    key: JSON.stringify([row.from, row.to]),
    cells: [
      row.from,
      row.to,
      number(row.rate),
      { text: number(row.failing), kind: row.failing > 0 ? 'bad' : '' },
      row.reason,
      size(row.bytes),
      { share: row.rate / all },
    ],
  })));
}

function drawNodes() {
  const nodes = [...state.nodes].sort((a, b) => byName(hostname(a), hostname(b)));
  fill('nodes', nodes.map((node) => {
    const used = state.load[node.ID] ?? { Tasks: 0, NanoCPUs: 0, MemoryBytes: 0 };
    const resources = node.Description?.Resources ?? {};
    const manager = node.ManagerStatus;
    const cpus = (nano) => number((nano ?? 0) / 1e9);
    let role = node.Spec.Role;
    if (manager) role = manager.Leader ? 'manager, leader' : `manager, ${manager.Reachability}`;
    const { State: now, Message } = node.Status;
    return {
      key: node.ID,
      cells: [
        hostname(node),
        { text: [now, Message].filter(Boolean).join(': '), kind: now === 'ready' ? 'good' : 'bad' },
        role,
        { text: node.Spec.Availability, kind: node.Spec.Availability === 'active' ? '' : 'warning' },
        String(used.Tasks),
        `${cpus(used.NanoCPUs)} of ${cpus(resources.NanoCPUs)}`,
        `${size(used.MemoryBytes)} of ${size(resources.MemoryBytes ?? 0)}`,
        node.Status.Addr ?? '',
      ],
    };
  }));
}

const hostname = (node) => node.Description?.Hostname ?? node.ID;

// The cells for what a task uses. Times are shares of one CPU since the last reading.
function usageOf(task) {
  const [before, now] = state.usage.map((all) => all[task]?.Usage);
  const nanos = before?.Running && now?.Running ? now.TimeNano - before.TimeNano : 0;
  const share = (key) => (nanos > 0 ? percent((now[key] - before[key]) / nanos) : '');
  const mebibytes = (bytes) => number(bytes / 2 ** 20);
  return [
    share('CpuNanos'),
    share('ThrottledNanos'),
    now?.Running ? `${mebibytes(now.MemoryBytes)} of ${mebibytes(now.MemoryLimitBytes)} MiB` : '',
    state.usage[1][task]?.Restarts ?? '',
    { text: now?.OomKills ?? '', kind: now?.OomKills > 0 ? 'bad' : '' },
  ];
}

function drawChosen() {
  const { chosen } = state;
  $('chosen').hidden = chosen === null;
  if (chosen === null) return;
  setText($('chosen-name'), `Service ${chosen}`);
  drawChosenCalls();
  const service = state.services.find((one) => one.Spec.Name === chosen);
  const facts = [];
  if (service) {
    facts.push(['Image', service.Spec.TaskTemplate?.ContainerSpec?.Image ?? '']);
    const update = service.UpdateStatus;
    if (update) facts.push(['Update', [update.State, update.Message].filter(Boolean).join(': ')]);
    const labels = Object.entries(service.Spec.Labels ?? {}).sort(([a], [b]) => byName(a, b));
    facts.push(...labels.map(([key, value]) => [`Label ${key}`, value]));
  }
  const text = facts.flat().join('\n');
  // Unchanged facts are left alone, so that they can be selected.
  if ($('facts').dataset.text !== text) {
    $('facts').dataset.text = text;
    $('facts').replaceChildren(...facts.flatMap(([name, value]) => [element('dt', name), element('dd', value)]));
  }
  const tasks = [...state.tasks].sort((a, b) => (
    wanted(b) - wanted(a) || (a.Slot ?? 0) - (b.Slot ?? 0) || byName(b.CreatedAt, a.CreatedAt)
  ));
  fill('tasks', tasks.map((task) => {
    const { State: now, Timestamp, Err, Message } = task.Status;
    const kind = { running: 'good', failed: 'bad', rejected: 'bad' }[now] ?? '';
    // Until a task runs, the message says what it waits for.
    const why = Err || (wanted(task) && now !== 'running' ? Message : '');
    return {
      key: task.ID,
      cells: [
        nameOf(task), { text: now, kind }, `${age(Date.now() - Date.parse(Timestamp))} ago`,
        nodeName(task.NodeID), { text: why ?? '', kind: Err ? 'bad' : '' }, ...usageOf(task.ID),
      ],
    };
  }));
  const backends = [...state.rates.tasks.values()].filter((task) => task.service === chosen);
  const inUse = backends.filter((task) => [...task.states.keys()].some((one) => one !== 'out'));
  inUse.sort((a, b) => byName(a.name, b.name));
  fill('backends', inUse.map((task) => ({
    key: task.ID,
    cells: [
      `${task.name.split('.').slice(0, -1).join('.')} on ${task.node}`,
      { text: backendState(task.states), kind: task.states.has('ejected') ? 'bad' : '' },
      String(task.active),
      String(task.connections),
      { text: String(task.errors), kind: task.errors > 0 ? 'warning' : '' },
      size(task.bytes),
      size(task.bytesRate),
    ],
  })));
}

// Nodes choose backends by themselves, so that one may avoid a task that others use.
function backendState(states) {
  if (states.size === 1) return [...states.keys()][0];
  return [...states].map(([name, nodes]) => `${name} for ${nodes.join(', ')}`).join('; ');
}

const wanted = (task) => Number(task.DesiredState === 'running' || task.DesiredState === 'ready');
const nameOf = (task) => `${state.chosen}.${task.Slot ?? nodeName(task.NodeID)}`;

function nodeName(id) {
  const node = state.nodes.find((one) => one.ID === id);
  return node ? hostname(node) : (id ?? '');
}

function number(value) {
  return value === 0 || value >= 10 ? value.toFixed(0) : value.toFixed(1);
}

function percent(share) {
  return share > 0 && share < 0.001 ? '<0.1 %' : `${number(share * 100)} %`;
}

function latency(micros) {
  if (micros === undefined) return '–';
  return micros < 1e6 ? `${number(micros / 1e3)} ms` : `${number(micros / 1e6)} s`;
}

function size(bytes) {
  const units = ['B', 'kB', 'MB', 'GB', 'TB', 'PB'];
  let unit = 0;
  let value = bytes;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1000;
    unit += 1;
  }
  return `${unit === 0 ? value.toFixed(0) : number(value)} ${units[unit]}`;
}

function age(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  for (const [unit, length] of [['day', 86400], ['hour', 3600], ['minute', 60], ['second', 1]]) {
    const count = Math.floor(seconds / length);
    if (count > 0) return `${count} ${unit}${count === 1 ? '' : 's'}`;
  }
  return 'less than a second';
}

// ---------------------------------------------------------------- what the user does

function choose() {
  const found = /^#service\/(.+)$/.exec(location.hash);
  let name = null;
  try {
    name = found && decodeURIComponent(found[1]);
  } catch {
    // A link that was cut.
  }
  if (name === state.chosen) return;
  state.chosen = name;
  state.tasks = [];
  state.chosenCalls = null;
  log.follow(null);
  $('log').replaceChildren();
  draw();
  if (name) $('chosen-name').focus();
  again();
}

let timer = null;
let isRefreshing = false;

// Asks now, and then again and again while the page is visible.
async function again() {
  if (isRefreshing) return;
  clearTimeout(timer);
  if (document.hidden) return;
  isRefreshing = true;
  const begun = performance.now();
  flows.resume();
  log.resume();
  const { chosen } = state;
  await refresh();
  isRefreshing = false;
  draw();
  const took = performance.now() - begun;
  timer = setTimeout(again, state.chosen === chosen ? Math.max(PAUSE, took * SLOW_FACTOR) : 0);
}

document.addEventListener('visibilitychange', () => {
  if (document.hidden) {
    flows.stop();
    log.stop();
  }
  again();
});
setInterval(() => {
  if (document.hidden) return;
  countPairs();
  drawTraffic();
}, PAUSE);
$('filter').addEventListener('input', drawServices);
$('order').addEventListener('change', drawServices);
window.addEventListener('hashchange', choose);
flows.follow('shoal/flows?all=1');
choose();
again();
