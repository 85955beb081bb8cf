// The nodes with what their hosts use, and the tunnel's paths between them. With a name, one node.
import { age, latency, number, percent, size } from '../format.js';
import { hasSites, hostname, worstFirst } from '../model.js';
import { badge, card, command, detail, findings, gauge, link, note, table } from '../parts.js';
import { plot } from '../plot.js';
import { services } from './services.js';

// The loss from which `shoal status` names a path.
const MAX_LOSS = 0.01;
// Bytes by which a relayed path may be narrower.
const RELAY_ALLOWANCE = 36;

export const isAboutNodes = (finding) => /^(node|path|manager)/.test(finding.Object);

export function nodes(page) {
  const concerns = (name) => (page.name ? name === page.name : page.matches(name));
  const isHere = (name) => page.matchesService(name) && page.services.get(name).backends.some((task) => task.node === page.name);
  return [
    card('Nodes', nodeTable(page, concerns), missing(page, page.data.hosts)),
    findings(page, (finding) => isAboutNodes(finding) && finding.Object.split(' ').some(concerns)),
    card('Paths between nodes', pathTable(page, concerns), missing(page, page.data.paths),
      note('To probe all paths now: ', command('shoal status --probe'))),
    page.name && services(page, isHere),
  ];
}

function missing(page, answer) {
  return (answer?.Missing ?? []).filter(({ Node }) => !page.down.has(Node)).map(({ Node, Reason }) => note(`No data from ${Node}: ${Reason}.`));
}

function nodeTable(page, concerns) {
  const rows = page.data.nodes.map((node) => ({
    ...node,
    ...nodeState(node),
    name: hostname(node),
    host: page.data.hosts?.Nodes[node.ID] ?? {},
    reserved: page.data.reservations?.[node.ID] ?? { Tasks: 0, NanoCPUs: 0, MemoryBytes: 0 },
  }));
  const share = (kind) => ({ host }) => 1 - host[`${kind}AvailableBytes`] / host[`${kind}Bytes`] || 0;
  const room = (kind) => [kind, (row) => {
    const [all, used] = [row.host[`${kind}Bytes`], share(kind)(row)];
    return all && gauge(used, `${size(all * used)} of ${size(all)}`);
  }, share(kind)];
  const cpus = (node) => number((node.Description?.Resources?.NanoCPUs ?? 0) / 1e9);
  const busy = ({ history }) => [{ tone: 'calm', points: history.map(([time, value]) => [history.at(-1)[0] - time, value]) }];
  return table('nodes', rows.filter(({ name }) => concerns(name)).sort(worstFirst), [
    ['Node', (row) => [link('node', row.name), detail(`${role(row)} · ${row.Status.Addr ?? ''}`)], (row) => row.name],
    ['State', (row) => [badge(row), detail(row.Status.Message)]],
    ...hasSites(page.data.nodes) ? [['Site', (row) => row.Site ?? 'unknown', (row) => String(row.Site)]] : [],
    ['Tasks', ({ reserved }) => reserved.Tasks, ({ reserved }) => reserved.Tasks],
    ['Load', ({ host }) => host.LoadAverage?.toFixed(2), ({ host }) => host.LoadAverage],
    ['CPU', (row) => row.host.cpu !== undefined && gauge(row.host.cpu, `${percent(row.host.cpu)} of ${cpus(row)}`), ({ host }) => host.cpu],
    room('Memory'),
    room('Disk'),
    ['Reserved', ({ reserved }) => `${number(reserved.NanoCPUs / 1e9)} CPUs, ${size(reserved.MemoryBytes)}`],
    ['CPU, 5 min', ({ host }) => host.history && plot(busy(host), percent)],
  ]);
}

function role({ Spec, ManagerStatus: manager }) {
  if (!manager) return Spec.Role;
  return manager.Leader ? 'leader' : `manager, ${manager.Reachability}`;
}

function nodeState({ Status, Spec }) {
  if (Status.State !== 'ready') return { tone: 'bad', state: Status.State };
  return Spec.Availability === 'active' ? { tone: 'good', state: 'ready' } : { tone: 'warning', state: Spec.Availability };
}

function pathTable(page, concerns) {
  const nodes = Object.values(page.data.paths?.Nodes ?? {});
  const overloaded = new Set(nodes.filter((node) => node.Overloaded).map((node) => node.Node));
  const rows = nodes.flatMap(({ Node, MTU, Peers }) => Peers
    .filter((peer) => concerns(Node) || concerns(peer.Node))
    .map((peer) => ({ ...peer, name: `${Node} → ${peer.Node}`, ...pathState(peer, MTU, page.down, [Node, peer.Node].find((end) => overloaded.has(end))) })));
  const figure = (heading, key, write) => [heading, (row) => typeof row[key] === 'number' && write(row[key]), (row) => row[key]];
  return table('paths', rows.sort(worstFirst), [
    ['Path', (row) => [row.name, detail(row.Endpoint)], (row) => row.name],
    ['State', (row) => [badge(row), row.Plain && detail('plain, not encrypted')]],
    ['Kind', (row) => [pathKind(row), detail(row.Explanation)], pathKind],
    figure('Round trip', 'RoundTripSeconds', (seconds) => latency(seconds * 1e6)),
    figure('Loss', 'Loss', percent),
    figure('MTU', 'MTU', String),
    figure('Sent/s', 'SentBytesPerSecond', size),
    figure('Received/s', 'ReceivedBytesPerSecond', size),
    figure('Handshake', 'HandshakeSeconds', (seconds) => `${age(seconds * 1000)} ago`),
  ], page.data.paths ? 'None.' : 'Loading from the nodes …');
}

function pathKind({ Path = '', Relay }) {
  const kind = { lan: 'LAN', tls: 'TLS' }[Path] ?? Path;
  return Relay ? `${kind} via ${Relay}` : kind;
}

function pathState({ Node, Relay, Silent, Loss, MTU, Plain, HandshakeSeconds }, fullMtu, down, overloaded) {
  if (overloaded && !down.has(Node) && (Silent || Loss >= MAX_LOSS)) return { tone: 'warning', state: `${overloaded} is overloaded` };
  if (Silent || Loss === 1) return { tone: 'bad', state: 'no response' };
  if (down.has(Node)) return { tone: 'warning', state: 'node is down' };
  if (Loss >= MAX_LOSS) return { tone: 'warning', state: 'loses packets' };
  if (MTU && MTU < fullMtu - (Relay ? RELAY_ALLOWANCE : 0)) return { tone: 'warning', state: 'small MTU' };
  return Plain || typeof HandshakeSeconds === 'number' ? { tone: 'good', state: 'up' } : { tone: 'idle', state: 'not used yet' };
}
