// The first screen: where failures begin, the map, and what to do.
import { html } from '../dom.js';
import { map } from '../map.js';
import { OUTSIDE } from '../model.js';
import { findings, joined, link, serviceLink } from '../parts.js';
import { stackTiles } from './stacks.js';
import { pairTable, plots } from './traffic.js';

// Those that are named. The rest is counted.
const MAX_CAUSES = 3;
const MAX_AFFECTED = 5;

export function overview(page) {
  return [
    causes(page, page.causes),
    map(page, page.matchesService),
    findings(page, (finding) => page.matches(finding.Object, finding.What)),
    stackTiles(page),
    plots(page, 'Requests from outside', ({ from, to }) => from === OUTSIDE && page.matchesService(to)),
    pairTable(page, page.matchesService),
  ];
}

export function causes(page, all) {
  const items = all.slice(0, MAX_CAUSES).map(({ name, state, affected }) => html('p', { 'data-key': name },
    html('strong', {}, affected.length > 0 ? 'Likely cause: ' : 'Failing: ', link('service', name), ` (${state}). `),
    affected.length > 0 && [
      'It affects ',
      joined(affected.slice(0, MAX_AFFECTED).map((one) => (one === OUTSIDE ? 'external clients' : serviceLink(page, one)))),
      affected.length > MAX_AFFECTED ? ` and ${affected.length - MAX_AFFECTED} more.` : '.',
    ]));
  const rest = all.length > MAX_CAUSES && html('a', { href: '#services' }, `and ${all.length - MAX_CAUSES} more`);
  return all.length > 0 && html('div', { id: 'causes' }, items, rest);
}
