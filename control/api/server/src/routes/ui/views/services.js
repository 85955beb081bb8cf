// The list of services, the worst first.
import { latency, number, size } from '../format.js';
import { worstFirst } from '../model.js';
import { badge, card, detail, link, table } from '../parts.js';
import { ERRORS } from './traffic.js';

export function services(page, concerns = page.matchesService) {
  const rows = [...page.services.values()].filter(({ name }) => concerns(name)).sort(worstFirst);
  const figure = (heading, key, write) => [heading, (row) => row[key] > 0 && write(row[key]), (row) => row[key]];
  return card('Services', table('services', rows, [
    ['Service', ({ name }) => link('service', name), (row) => row.name],
    ['State', badge],
    ['Tasks', ({ running, desired, isJob, raw }) => (isJob
      ? `${running} running, ${raw.ServiceStatus?.CompletedTasks ?? 0} completed`
      : `${running}/${desired}`)],
    ERRORS,
    figure('Requests/s', 'requests', number),
    figure('p99', 'p99', latency),
    figure('Connections/s', 'connections', number),
    figure('Bytes/s', 'bytes', size),
    ['Image', ({ image, raw }) => [image, detail(ports(raw))]],
  ]));
}

export function ports({ Endpoint }) {
  const all = (Endpoint?.Ports ?? []).map((port) => {
    const where = port.PublishMode === 'host' ? ' on its node' : '';
    return `${port.PublishedPort ?? 'any'}→${port.TargetPort}/${port.Protocol}${where}`;
  });
  return all.join(', ');
}
