// Turns the nodes' counters into rates. Each function gets an answer and its own last result.
import { entry } from './lists.js';

// The time that a rate covers, as for requests at the manager, and the time that a plot shows, ms.
export const WINDOW = 10000;
export const PLOTTED = 300000;
// The fields of a task's `Responses`. A task has none until it accepts a TCP connection from the node.
const RESPONSES = ['First', 'FirstMicros', 'Later', 'LaterMicros', 'Reset', 'Closed', 'Abandoned'];
const NO_RESPONSES = Object.fromEntries(RESPONSES.map((key) => [key, 0]));
const COUNTERS = ['connections', 'errors', 'bytes', ...RESPONSES];

// The tasks as all load balancers see them. Nodes count by themselves, so differences are taken for each.
export function backendRates({ Balancers, Missing }, last) {
  const [tasks, readings] = [new Map(), new Map()];
  for (const [id, { Node, TimeNano, Services }] of Object.entries(Balancers)) {
    const now = { time: TimeNano / 1e6, counts: new Map() };
    const earlier = (last?.readings.get(id) ?? [])
      .filter(({ time }, index, all) => now.time - time <= WINDOW || index === all.length - 1);
    readings.set(id, [...earlier, now]);
    for (const service of Services) {
      for (const task of service.Backends) {
        const bytes = task.Traffic ? task.Traffic.ReceivedBytes + task.Traffic.SentBytes : 0;
        const count = { connections: task.Connections, errors: task.Refused + task.Unanswered, bytes, ...NO_RESPONSES, ...task.Responses };
        now.counts.set(task.ID, count);
        const total = entry(tasks, task.ID, () => ({
          id: task.ID, name: task.Name, node: task.Node, service: service.Name,
          states: new Map(), open: 0, connections: 0, errors: 0, bytes: 0, ...NO_RESPONSES,
        }));
        total.open += task.Active;
        entry(total.states, task.State, () => []).push(Node);
        const before = earlier.find(({ time, counts }) => time < now.time && counts.has(task.ID));
        for (const key of before ? COUNTERS : []) {
          // A counter that has decreased was reset.
          total[key] += (Math.max(0, count[key] - before.counts.get(task.ID)[key]) * 1000) / (now.time - before.time);
        }
      }
    }
  }
  return { tasks: [...tasks.values()], readings, Missing };
}

// Adds to each host the busy share of its CPUs, and that share's `history` as points of a plot.
export function hostLoads({ Nodes, Missing }, last) {
  const time = Date.now();
  for (const [id, host] of Object.entries(Nodes)) {
    const before = last?.Nodes[id];
    const ticks = host.CpuTicks - before?.CpuTicks;
    if (ticks > 0) host.cpu = Math.min(1, Math.max(0, 1 - (host.CpuIdleTicks - before.CpuIdleTicks) / ticks));
    host.history = [...(before?.history ?? []).filter(([then]) => time - then < PLOTTED), [time, host.cpu]];
  }
  return { Nodes, Missing };
}
