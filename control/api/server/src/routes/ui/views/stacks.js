// The stacks, and one of them.
import { html } from '../dom.js';
import { number, size } from '../format.js';
import { grouped, sum } from '../lists.js';
import { map } from '../map.js';
import { isTroubled, worstFirst } from '../model.js';
import { address, badge, card, command, findings, link, note, table } from '../parts.js';
import { history } from './history.js';
import { services } from './services.js';
import { ERRORS, pairTable } from './traffic.js';

function all(page) {
  const matching = [...page.services.values()].filter(({ name }) => page.matchesService(name)).sort(worstFirst);
  return [...grouped(matching, (service) => service.stack)].map(([name, members]) => {
    const troubled = members.filter(isTroubled).length;
    const totals = ['running', 'desired', 'requests', 'errors', 'bytes']
      .map((key) => [key, sum(members, (one) => (one.isJob ? 0 : one[key]))]);
    const state = troubled > 0 ? `${troubled} of ${members.length} in trouble` : 'healthy';
    return { name, members, state, tone: members[0].tone, ...Object.fromEntries(totals) };
  });
}

const title = ({ name }) => (name ? link('stack', name) : 'without a stack');

// A square for each service, so that hundreds fit on a screen.
const squares = ({ members }) => html('div', { class: 'squares' }, members.map(({ name, tone, state }) => (
  html('a', { class: tone, href: address('service', name), title: `${name}: ${state}`, tabindex: -1 }))));

export function stackTiles(page) {
  const tiles = all(page).map((one) => html('div', { 'data-key': one.name }, title(one), squares(one)));
  return tiles.length > 1 && card('All services', html('div', { class: 'tiles' }, tiles));
}

export function stacks(page) {
  return card('Stacks', table('stacks', all(page), [
    ['Stack', title, (row) => row.name],
    ['State', badge],
    ['Services', squares],
    ['Tasks', ({ running, desired }) => `${running}/${desired}`],
    ERRORS,
    ['Requests/s', (row) => number(row.requests), (row) => row.requests],
    ['Bytes/s', (row) => size(row.bytes), (row) => row.bytes],
  ], 'None. Deploy one with `shoal stack deploy -c FILE NAME`'));
}

export function stack(page) {
  const isMember = (name) => page.services.get(name)?.stack === page.name;
  if (![...page.services.keys()].some(isMember)) return [note(`There is no stack ${page.name}.`), history(page, page.name)];
  const concerns = (name) => isMember(name) && page.matchesService(name);
  // The name is a label's value, which may be anything. Only a plain word is offered to a shell.
  const logs = /^\w[\w.-]*$/.test(page.name) && command(`shoal stack logs --since 10m ${page.name}`);
  return [
    html('div', { class: 'title' }, html('h1', {}, `Stack ${page.name}`), logs),
    map(page, concerns),
    findings(page, (finding) => concerns(finding.Object.replace(/^service /, ''))),
    services(page, concerns),
    pairTable(page, concerns),
    history(page, page.name),
  ];
}
