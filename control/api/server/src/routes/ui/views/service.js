// One service: its neighbours, tasks, mounts, requests and log.
import { html } from '../dom.js';
import { concealed, fromNow, latency, number, percent, size } from '../format.js';
import { byName, unique } from '../lists.js';
import { map } from '../map.js';
import { hasSites, hostname } from '../model.js';
import { badge, card, command, detail, findings, joined, link, note, prose, table, toned } from '../parts.js';
import { causes } from './overview.js';
import { ports } from './services.js';
import { ERRORS, figureColumns, pairTable, plots } from './traffic.js';

// Many programs write all their log to standard error, so only a line's words make it red.
const SEVERE = /\b(ERROR|FATAL|PANIC|CRITICAL)\b|\[(error|crit|emerg)\]|level"?[=:] ?"?(error|fatal)/;

const isWanted = (task) => task.DesiredState === 'running' || task.DesiredState === 'ready';
const withoutId = (name) => name.replace(/\.[^.]*$/, '');

export function service(page) {
  const one = page.services.get(page.name);
  if (!one) return note(`There is no service ${page.name}.`);
  const isIt = (name) => name === one.name;
  const nodes = new Map((page.data.nodes ?? []).map((node) => [node.ID, hostname(node)]));
  const sites = new Map(hasSites(page.data.nodes) ? page.data.nodes.map((node) => [node.ID, node.Site]) : []);
  const tasks = (page.data.tasks ?? []).filter((task) => task.ServiceID === one.raw.ID).map((task) => {
    const node = nodes.get(task.NodeID) ?? '';
    return { ...task, node, site: sites.get(task.NodeID), name: `${one.name}.${task.Slot ?? (node || 0)}` };
  });
  return [
    html('div', { class: 'title' }, html('h1', {}, one.name), badge(one), command(`shoal service explain ${one.name}`)),
    causes(page, page.causes.filter(({ affected }) => affected.some(isIt))),
    findings(page, (finding) => one.findings.includes(finding) || one.downNodes.some((node) => finding.Object === `node ${node}`)),
    map(page, isIt),
    plots(page, 'Incoming requests', ({ to }) => isIt(to)),
    taskTable(page, tasks),
    mountTable(page, one),
    logCard(page, tasks),
    pairTable(page, isIt),
    requestsByTask(page),
    frontendCard(page),
    backendTable(one),
    facts(one),
  ];
}

function taskTable(page, tasks) {
  const { now = {}, before = {} } = page.data.usage ?? {};
  // A share of one CPU since the last reading.
  const share = (key) => ({ ID }) => {
    const [first, last] = [before[ID]?.Usage, now[ID]?.Usage];
    return first?.Running && last?.Running && percent((last[key] - first[key]) / (last.TimeNano - first.TimeNano || 1));
  };
  const memory = (used) => used?.Running && `${number(used.MemoryBytes / 2 ** 20)} of ${number(used.MemoryLimitBytes / 2 ** 20)} MiB`;
  const state = ({ node, Status: { State } }) => (State === 'running' && page.down.has(node)
    ? toned('bad', 'its node is down')
    : toned({ running: 'good', pending: 'warning', failed: 'bad', rejected: 'bad' }[State], State));
  tasks.sort((a, b) => isWanted(b) - isWanted(a) || byName(a.name, b.name) || byName(b.CreatedAt, a.CreatedAt));
  return card('Tasks', table('tasks', tasks, [
    ['Task', (task) => task.name],
    ['State', state],
    ['Since', ({ Status }) => fromNow(Math.min(page.now, Date.parse(Status.Timestamp)), page.now)],
    ['Node', ({ node, site }) => node && [link('node', node), site && detail(`site ${site}`)]],
    // Until a task runs, the message says what it waits for.
    ['Reason', (task) => prose(task.Status.Err || (isWanted(task) && task.Status.State !== 'running' && task.Status.Message) || '')],
    ['CPU', share('CpuNanos')],
    ['Throttled', share('ThrottledNanos')],
    ['Memory', ({ ID }) => memory(now[ID]?.Usage)],
    ['Restarts', ({ ID }) => now[ID]?.Restarts],
    ['OOM kills', ({ ID }) => now[ID]?.Usage && toned(now[ID].Usage.OomKills > 0 && 'bad', now[ID].Usage.OomKills)],
  ]));
}

// Driver options are left out, because they may contain passwords.
function mountTable(page, { name, raw }) {
  const mounts = (raw.Spec.TaskTemplate?.ContainerSpec?.Mounts ?? []).map((mount) => ({ ...mount, key: mount.Target }));
  const copies = (page.data.volumes?.Copies ?? []).filter((copy) => copy.State === 'current' && copy.Services.includes(name));
  const holder = ({ Node }) => [link('node', Node), page.down.has(Node) && toned('bad', ' is down')];
  return mounts.length > 0 && card('Mounts', table('mounts', mounts, [
    ['Path', (mount) => mount.Target],
    ['Type', (mount) => mount.Type],
    ['Source', (mount) => mount.Source || (mount.Type === 'volume' && 'anonymous')],
    ['Access', (mount) => (mount.ReadOnly ? 'read-only' : 'writable')],
    ['Node', (mount) => joined(copies.filter((copy) => copy.Name === mount.Source).map(holder))],
  ]));
}

function logCard(page, tasks) {
  const names = new Map(tasks.map((task) => [task.ID, `${task.name}@${task.node}`]));
  const rows = page.log.lines.filter(({ task, text }) => page.matches(text, names.get(task))).map(({ time, task, text, isStderr }) => (
    html('div', { class: isStderr && 'stderr', 'data-key': time + task },
      toned('idle', `${time.slice(0, 23).replace('T', ' ')} ${names.get(task) ?? task.slice(0, 12)} `),
      toned(SEVERE.test(text) && 'bad', text))));
  const away = unique(tasks.map((task) => task.node)).filter((node) => page.down.has(node));
  const gap = away.length > 0 && `The logs on ${away.join(', ')} cannot be read now.`;
  return card('Log',
    html('div', { id: 'log', role: 'log', 'aria-live': 'off', tabindex: 0 }, rows.length > 0 ? rows : 'No lines.'),
    note('Times are UTC. A bar marks standard error. ', toned('warning', page.log.error ?? gap)));
}

function requestsByTask(page) {
  const rows = (page.data.calls?.Tasks ?? []).map((figures) => ({ ID: figures.ID, rate: figures.Rate, errors: figures.ErrorRate, figures }));
  return rows.length > 0 && card('Requests by task, the slowest first', table('task-requests', rows, [
    ['Task', ({ figures }) => withoutId(figures.Name)],
    ['Node', ({ figures }) => figures.Node],
    ...figureColumns(page),
  ]));
}

// Each line is `KIND: PLAN`, as `shoal service explain` prints it.
function frontendCard(page) {
  const lines = page.data.explanation?.Frontends ?? [];
  const rows = lines.map((line) => line.split(/: (.*)/)).map(([name, plan]) => ({ name, plan }));
  return rows.length > 0 && card('Frontends', table('frontends', rows, [
    ['Frontend', (row) => row.name],
    ['Traffic', (row) => row.plan],
  ]));
}

// The mean of a backend's `First` or `Later` responses.
function responseTime(heading, kind) {
  const mean = (row) => (row[kind] > 0 ? row[`${kind}Micros`] / row[kind] : undefined);
  return [heading, (row) => latency(mean(row)), mean];
}

const brokenRate = (row) => row.Reset + row.Closed + row.Abandoned;

function broken(row) {
  const reasons = ['Reset', 'Closed', 'Abandoned'].filter((reason) => row[reason] > 0);
  if (reasons.length === 0) return toned('idle', '0');
  // A client may give up for reasons of its own.
  const tone = row.Reset + row.Closed > 0 ? 'bad' : 'warning';
  return [toned(tone, number(brokenRate(row))), detail(reasons.join(', ').toLowerCase())];
}

function backendTable({ backends }) {
  const rows = backends.filter(({ states }) => [...states.keys()].some((state) => state !== 'out'));
  // Nodes choose backends by themselves, so that one may avoid a task that others use.
  const said = (states) => [...states].map(([state, nodes]) => (states.size > 1 ? `${state} for ${nodes.join(', ')}` : state)).join('; ');
  return rows.length > 0 && card('Load balancing', table('backends', rows.sort((a, b) => byName(a.name, b.name)), [
    ['Backend', ({ name, node }) => `${withoutId(name)} on ${node}`],
    ['State', ({ states }) => toned(states.has('ejected') && 'bad', said(states))],
    ['Open', (row) => row.open],
    ['Connections/s', (row) => number(row.connections)],
    ERRORS,
    ['Broken/s', broken, brokenRate],
    responseTime('First response', 'First'),
    responseTime('Later responses', 'Later'),
    ['Bytes/s', (row) => size(row.bytes)],
  ]), note('A broken connection was accepted, and ended without a response. Times are means over 10 seconds.'));
}

function facts({ raw, stack, labels }) {
  const all = [
    ['Stack', stack && link('stack', stack)],
    ['Image', raw.Spec.TaskTemplate?.ContainerSpec?.Image],
    ['Ports', ports(raw)],
    ['Update', [raw.UpdateStatus?.State, raw.UpdateStatus?.Message].filter(Boolean).join(': ')],
    ...Object.keys(labels).sort(byName).map((key) => [key, html('code', {}, concealed(labels[key], key))]),
  ];
  const rows = all.filter(([, value]) => value).map(([name, value]) => [html('dt', {}, name), html('dd', {}, value)]);
  return card('Image and labels', html('dl', {}, rows));
}
