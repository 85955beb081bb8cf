// Joins the API's answers: who calls whom, how each service is, and where failures begin. Pure.
import { percent } from './format.js';
import { byName, grouped, sum, unique } from './lists.js';

export const OUTSIDE = 'outside';
// From the worst to the best. They are also classes of the style sheet.
const TONES = ['bad', 'warning', 'good', 'idle'];
// The share of failed calls from which a service has a warning, and from which it is red.
const SOME_FAIL = 0.01;
const MOST_FAIL = 0.5;
// Callers that are turned away on purpose say nothing about the service.
export const ON_PURPOSE = ['denied', 'banned', 'client_refused', 'other_network', 'not_allowed'];

export const pairKey = (from, to) => JSON.stringify([from, to]);
export const hostname = (node) => node.Description?.Hostname ?? node.ID;
export const hasSites = (nodes = []) => unique(nodes.map((node) => node.Site).filter(Boolean)).length > 1;
export const isTroubled = ({ tone }) => tone === 'bad' || tone === 'warning';
const rank = ({ tone, isCause }) => (isCause ? -1 : TONES.indexOf(tone));
export const worstFirst = (a, b) => rank(a) - rank(b) || byName(a.name, b.name);
export const errorShare = ({ rate, errors }) => (errors > 0 ? errors / Math.max(rate, errors) : 0);
export const toneOfFinding = ({ Severity }) => ({ critical: 'bad', warning: 'warning' })[Severity] ?? 'idle';

// `plain` has the pairs that connect, whatever they speak.
export function understand(data, plain) {
  const backends = grouped(data.balancers?.tasks ?? [], (task) => task.service);
  const findings = grouped(data.status?.Findings ?? [], (finding) => finding.Object);
  const down = new Set((data.nodes ?? []).filter((node) => node.Status.State === 'down').map(hostname));
  // Connections wait on purpose while a service wakes from zero replicas, unless something keeps it from starting.
  const sleepers = new Set((data.services ?? []).map(described)
    .filter(({ name, labels }) => labels['shoal.scale.min'] === '0' && !findings.has(`service ${name}`))
    .map(({ name }) => name));
  const pairs = joinPairs([...data.requests?.Pairs ?? [], ...data.calls?.Pairs ?? []], plain, backends, sleepers);
  const inward = grouped(pairs.filter((pair) => !pair.isTurnedAway), (pair) => pair.to);
  const services = new Map((data.services ?? []).map((raw) => {
    const name = raw.Spec.Name;
    const [tasks, calls] = [backends.get(name) ?? [], inward.get(name) ?? []];
    const copies = (data.volumes?.Copies ?? []).filter((copy) => copy.State === 'current' && copy.Services.includes(name));
    const service = {
      ...described(raw),
      ...traffic(calls, tasks),
      backends: tasks,
      findings: findings.get(`service ${name}`) ?? [],
      downNodes: unique([...tasks.map((task) => task.node), ...copies.map((copy) => copy.Node)]).filter((node) => down.has(node)),
    };
    return [name, { ...service, ...judged(service) }];
  }));
  for (const pair of pairs) pair.isFailing = errorShare(pair) >= SOME_FAIL || Boolean(services.get(pair.to)?.isDead);
  pairs.sort((a, b) => b.isFailing - a.isFailing || byName(a.key, b.key));
  return { services, pairs, down, causes: traceCauses(services, pairs) };
}

function joinPairs(requests, plain, backends, sleepers) {
  const pairs = new Map();
  for (const [to, callers] of grouped(plain, (pair) => pair.to)) {
    // Tasks' counters do not know the caller, so each gets its share of what tasks have not accepted.
    const failed = sum(backends.get(to) ?? [], (task) => task.errors);
    const share = Math.min(1, failed / (sum(callers, (pair) => pair.rate - pair.errors) || Infinity));
    for (const pair of callers) {
      const isWaking = pair.reason === 'waiting' && sleepers.has(to);
      const isTurnedAway = pair.errors > 0 && (isWaking || ON_PURPOSE.includes(pair.reason));
      const reason = pair.errors > 0 ? pair.reason.replaceAll('_', ' ') : 'refused or timed out';
      const errors = pair.errors + share * (pair.rate - pair.errors);
      pairs.set(pairKey(pair.from, to), { ...pair, unplaced: pair.errors, errors, reason, isTurnedAway });
    }
  }
  for (const figures of requests) {
    const { Caller: from, Service: to, Rate: rate, ErrorRate: errors } = figures;
    const known = pairs.get(pairKey(from, to));
    // Requests travel in connections, which are the better line only if they fail or carry none.
    if (known && !known.figures && ((known.errors > errors && !known.isTurnedAway) || (rate === 0 && known.rate > 0))) continue;
    pairs.set(pairKey(from, to), { from, to, protocol: 'http', rate, errors, figures, open: known?.open ?? 0 });
  }
  return [...pairs].map(([key, pair]) => ({ key, ...pair }));
}

function described(raw) {
  const { Spec: spec, ServiceStatus: status } = raw;
  return {
    raw,
    name: spec.Name,
    labels: spec.Labels ?? {},
    stack: spec.Labels?.['com.docker.stack.namespace'] ?? '',
    // Digests are long, and say little to people.
    image: (spec.TaskTemplate?.ContainerSpec?.Image ?? '').split('@')[0],
    isJob: Boolean(raw.JobStatus || spec.Mode?.ReplicatedJob || spec.Mode?.GlobalJob),
    running: status?.RunningTasks ?? 0,
    desired: status?.DesiredTasks ?? 0,
  };
}

// Errors are failed requests, connections that found no task or wait for one, and those that a task did not accept.
function traffic(calls, tasks) {
  const http = calls.filter((pair) => pair.figures);
  const unplaced = sum(calls, (pair) => pair.unplaced);
  const requests = sum(http, (pair) => pair.rate);
  const connections = sum(tasks, (task) => task.connections) + unplaced;
  return {
    requests,
    connections,
    rate: requests + connections,
    errors: sum(http, (pair) => pair.errors) + unplaced + sum(tasks, (task) => task.errors),
    bytes: sum(tasks, (task) => task.bytes),
    // Percentiles do not add up, so it is that of the caller who waits longest.
    p99: Math.max(0, ...http.map((pair) => pair.figures.P99Micros ?? 0)) || undefined,
  };
}

// A tone, and the state in a few words.
function judged(service) {
  const { isJob, running, desired, backends, downNodes, findings: [finding], labels, raw } = service;
  const share = errorShare(service);
  // A node that is down for the managers may still serve, while only its daemon is away.
  const serves = share < MOST_FAIL && backends.some((task) => task.states.has('serving'));
  const isStranded = backends.length > 0 && backends.every((task) => downNodes.includes(task.node));
  if (!isJob && desired > 0 && (running === 0 || isStranded) && !serves) {
    return { tone: 'bad', isDead: true, state: downNodes.length > 0 ? `${downNodes[0]} is down` : 'no running tasks' };
  }
  const found = finding && { tone: toneOfFinding(finding), state: finding.Fault.replaceAll('-', ' ') };
  const failing = `${percent(share)} fail`;
  // Such a finding says why calls fail.
  if (found?.tone === 'bad' && !finding.Fault.endsWith('-fail')) return found;
  if (share >= MOST_FAIL) return { tone: 'bad', state: desired === 0 ? 'scaled to 0' : failing };
  if (found && isTroubled(found)) return found;
  if (share >= SOME_FAIL) return { tone: 'warning', state: failing };
  if (isJob) return running > 0 ? { tone: 'good', state: 'job runs' } : { tone: 'idle', state: 'job' };
  if (desired === 0) return { tone: 'idle', state: labels['shoal.scale.min'] === '0' ? 'asleep' : 'scaled to 0' };
  if (raw.UpdateStatus?.State === 'updating') return { tone: 'good', state: 'updating' };
  return running < desired ? { tone: 'warning', state: 'tasks missing' } : { tone: 'good', state: 'healthy' };
}

// A cause is a red service that calls no other red one. Those whose failing calls lead to it are `affected`.
function traceCauses(services, pairs) {
  const isRed = (name) => services.get(name)?.tone === 'bad';
  const harmful = pairs.filter((pair) => pair.from !== pair.to && !pair.isTurnedAway && (pair.isFailing || isRed(pair.to)));
  const callers = grouped(harmful, (pair) => pair.to);
  const dependent = grouped(harmful.filter((pair) => isRed(pair.to)), (pair) => pair.from);
  const causes = [];
  for (const service of [...services.values()].filter(({ name }) => isRed(name))) {
    // The loop also visits what it adds, each name once.
    const reached = new Set([service.name]);
    for (const name of reached) for (const { from } of callers.get(name) ?? []) reached.add(from);
    const calls = dependent.get(service.name) ?? [];
    // Many applications exit without their database. That explains neither a dead node nor a cycle of calls.
    const diedAlone = service.isDead && (service.downNodes.length > 0 || calls.every(({ to }) => reached.has(to)));
    if (calls.length === 0 || diedAlone) causes.push(Object.assign(service, { isCause: true, affected: [...reached].slice(1) }));
  }
  for (const caller of [...dependent.keys()].map((name) => services.get(name))) {
    if (caller?.tone === 'good') Object.assign(caller, { tone: 'warning', state: 'outgoing calls fail' });
  }
  return causes.sort((a, b) => b.affected.length - a.affected.length || byName(a.name, b.name));
}
