// The answers of the API that the page keeps fresh. Each is asked for by itself, so that one that hangs
// in an outage holds up no other.
import { request } from './api.js';
import { entry } from './lists.js';
import { backendRates, hostLoads } from './rates.js';

// Times, ms. After a slow answer the pause is longer, as it was work for the manager.
const PAUSE = 2000;
const LONG_PAUSE = 10000;
const MAX_PAUSE = 20000;
const SLOW_FACTOR = 4;
const TIME_LIMIT = 15000;

// These get `STACK[/NUMBER[/FROM]]`.
const revisions = (name) => `shoal/stacks/${encodeURIComponent(name.split('/')[0] || name)}/revisions`;

function comparison(name) {
  const [, number, from] = name.split('/').map(Number);
  return `${revisions(name)}/${number}${from ? `?from=${from}` : ''}`;
}

// A `path` that is a function gets the chosen service. `digest` gets an answer and its own last result.
// After a failure the earlier value stays, unless it `isFleeting`: old rates would say that nothing fails.
const SOURCES = {
  status: { path: 'shoal/status', digest: (status) => ({ ...status, ahead: status.TimeNano / 1e6 - Date.now() }) },
  nodes: { path: 'nodes' },
  services: { path: 'services?status=1' },
  balancers: { path: 'shoal/balancers', digest: backendRates },
  requests: { path: 'shoal/requests?history=1', isFleeting: true },
  volumes: { path: 'shoal/volume-copies', pause: LONG_PAUSE },
  connections: { path: 'shoal/all/connections', pause: LONG_PAUSE },
  routes: { path: 'shoal/http/routes', pause: LONG_PAUSE },
  schedules: { path: 'shoal/schedules' },
  moves: { path: 'shoal/volume-moves' },
  copies: { path: 'shoal/copies', pause: LONG_PAUSE },
  standbys: { path: 'shoal/standbys' },
  backups: { path: 'shoal/backups', pause: LONG_PAUSE },
  // Nodes walk through all files for this.
  sizes: { path: 'shoal/volume-copies?size=1', pause: 300000 },
  reservations: { path: 'shoal/load' },
  hosts: { path: 'shoal/all/host', digest: hostLoads },
  paths: { path: 'shoal/all/overlay', pause: LONG_PAUSE },
  tasks: { path: (name) => `tasks?filters=${encodeURIComponent(JSON.stringify({ service: [name] }))}` },
  history: { path: revisions },
  revision: { path: comparison, pause: LONG_PAUSE },
  usage: { path: (name) => `shoal/usage/${encodeURIComponent(name)}`, digest: (now, last) => ({ now, before: last?.now }) },
  explanation: { path: (name) => `shoal/services/${encodeURIComponent(name)}/explanation`, pause: LONG_PAUSE },
  calls: { path: (name) => `shoal/requests?history=1&service=${encodeURIComponent(name)}`, isFleeting: true },
};

const slots = new Map();

// Asks for those of the named sources that are due, and calls `changed` after each answer. Returns what is
// known: `data` and the `errors` by name.
export function poll(names, service, changed) {
  const known = { data: {}, errors: {} };
  for (const name of names) {
    const source = SOURCES[name];
    const path = typeof source.path === 'function' ? source.path(service) : source.path;
    if (slots.get(name)?.path !== path) slots.delete(name);
    const slot = entry(slots, name, () => ({ path, due: 0 }));
    if (slot.due <= performance.now()) refresh(slot, source).then(changed);
    known.data[name] = slot.value;
    if (slot.error) known.errors[name] = slot.error;
  }
  return known;
}

async function refresh(slot, { pause = PAUSE, isFleeting, digest = (answer) => answer }) {
  const begun = performance.now();
  slot.due = Infinity;
  try {
    slot.value = digest(await (await request(slot.path, AbortSignal.timeout(TIME_LIMIT))).json(), slot.value);
    slot.error = null;
  } catch (error) {
    slot.error = error.message;
    if (isFleeting) slot.value = undefined;
  }
  const now = performance.now();
  slot.due = now + Math.max(pause, Math.min(MAX_PAUSE, (now - begun) * SLOW_FACTOR));
}
