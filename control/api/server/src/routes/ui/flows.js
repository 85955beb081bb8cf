// Counts new connections by caller and service, from the flows of all nodes. Only flows tell of
// connections to a service without tasks: no task's counter has them.
import { Stream, lines } from './api.js';
import { entry, sum } from './lists.js';
import { ON_PURPOSE, OUTSIDE, pairKey } from './model.js';
import { PLOTTED, WINDOW } from './rates.js';

// Further pairs are not counted, and further ports of a pair are not named.
const MAX_PAIRS = 5000;
const MAX_PORTS = 4;
// A container chooses the names and addresses outside the cluster, so they get only so many of the pairs.
const MAX_OUTSIDE_PAIRS = 200;
// Drops by which a connection fails. Others are of packets that are late, or are sent again.
const FATAL = ['no_backend', 'no_endpoint', 'no_port', 'waiting', ...ON_PURPOSE];

// The HTTP proxy is no box of its own: its connections are those of clients outside.
const PROXY = 'shoal-http';

const pairs = new Map();
let begun = 0;
let lastLoss = -Infinity;

export const flows = new Stream(async (response) => {
  begun = performance.now();
  for await (const line of lines(response)) count(JSON.parse(line), performance.now());
});

function count({ Lost, Verdict, Reason, Protocol, Source, Destination, Backend, Hook }, now) {
  if (Lost > 0) lastLoss = now;
  // Refusals by tasks are in their counters.
  if (Verdict === 'dropped' ? !FATAL.includes(Reason) : !['forwarded', 'refused'].includes(Verdict)) return;
  const service = Backend?.Service ?? Destination.Service;
  // Nodes report the connections to the outside only of services with a policy.
  const leaves = !service && (Destination.Name || Reason === 'not_allowed' || (Hook === 'container' && Verdict === 'forwarded' && !Backend));
  const to = leaves ? Destination.Name ?? Destination.Address : service;
  const from = Source.Service ?? OUTSIDE;
  // A dropped packet for a task's own address may be an answer, which would make the server a caller.
  if (!to || (Verdict === 'dropped' && Destination.Task && !pairs.has(pairKey(from, to)))) return;
  const pair = seen(from, to, `${Protocol} ${Destination.Port ?? ''}`.trim(), now, leaves);
  if (!pair) return;
  if (!(now - pair.counts.at(-1)?.time < 1000)) pair.counts.push({ time: now, all: 0, failed: 0 });
  pair.counts.at(-1).all += 1;
  if (Verdict === 'forwarded') return;
  pair.counts.at(-1).failed += 1;
  pair.reason = Reason ?? Verdict;
}

function seen(caller, to, port, now, leaves) {
  const from = caller === PROXY ? OUTSIDE : caller;
  const key = pairKey(from, to);
  if (to === PROXY || (pairs.size >= MAX_PAIRS && !pairs.has(key))) return null;
  if (leaves && !pairs.has(key) && sum([...pairs.values()], (pair) => Number(pair.leaves)) >= MAX_OUTSIDE_PAIRS) return null;
  const pair = entry(pairs, key, () => ({ from, to, leaves: Boolean(leaves), ports: new Set(), counts: [], open: 0 }));
  if (pair.ports.size < MAX_PORTS) pair.ports.add(port);
  pair.time = now;
  return pair;
}

// The pairs of the last minutes, with the connections that the nodes have `open`.
export function plainPairs(open) {
  const now = performance.now();
  for (const [key, pair] of pairs) {
    pair.open = 0;
    pair.counts = pair.counts.filter(({ time }) => now - time < WINDOW);
    if (now - pair.time > PLOTTED) pairs.delete(key);
  }
  for (const { Caller, Service, Port, Open, Outside } of Object.values(open?.Nodes ?? {}).flat()) {
    const pair = seen(Caller, Service, `tcp ${Port}`, now, Outside);
    if (pair) pair.open += Open;
  }
  return [...pairs.values()].map(({ counts, ports, ...pair }) => {
    const seconds = Math.min(WINDOW, Math.max(1000, now - Math.min(begun, counts[0]?.time ?? now))) / 1000;
    const [rate, errors] = ['all', 'failed'].map((key) => sum(counts, (one) => one[key]) / seconds);
    return { ...pair, protocol: [...ports].join(', '), rate, errors };
  });
}

export const areFlowsLost = () => performance.now() - lastLoss < WINDOW;
