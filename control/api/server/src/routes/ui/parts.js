// What all views are made of. Buttons name their effect in a `data-` attribute, which page.js carries out.
import { html, svg } from './dom.js';
import { age } from './format.js';
import { byName } from './lists.js';
import { toneOfFinding } from './model.js';

// Rows and findings that are shown until the user asks for all.
const MAX_ROWS = 50;
const MAX_FINDINGS = 4;

// What the user has chosen: the ids of what is `unfolded`, the `sorted` column of each table, the box of
// the map that is `pointed` at, and the command that was just `copied`.
export const choices = { unfolded: new Set(), sorted: new Map(), pointed: null, copied: null };

export const address = (view, name) => `#${view}/${encodeURIComponent(name)}`;
export const link = (view, name) => html('a', { href: address(view, name) }, name);
export const serviceLink = ({ services }, name) => (services.has(name) ? link('service', name) : name);
export const toned = (tone, ...content) => html('span', { class: tone }, content);
export const badge = ({ tone, state }) => html('span', { class: `badge ${tone}` }, state);
export const detail = (...content) => html('small', {}, content);
export const note = (...content) => html('p', { class: 'note' }, content);
export const joined = (list) => list.map((one, index) => [index > 0 && ', ', one]);
export const card = (title, ...content) => html('section', { 'data-key': title }, html('h2', {}, title), content);

export function unfolder(id, count) {
  return html('button', { 'data-unfold': id }, choices.unfolded.has(id) ? 'Show fewer' : `Show all ${count}`);
}

export function command(text) {
  const button = html('button', { 'data-copy': text, 'aria-label': `Copy ${text}` }, choices.copied === text ? 'Copied' : 'Copy');
  return html('span', { class: 'command' }, html('code', {}, text), button);
}

const code = (text) => html('code', {}, text);

// A sentence with code between backticks. It may quote a container, so nothing in it is offered as a command.
export const prose = (text, set = code) => text.split(/`([^`\n]+)`/).map((part, index) => (index % 2 === 0 ? part : set(part)));

// A sentence of Shoal's own that says what to do.
export const advice = (text) => prose(text, (part) => (/^[a-z][\w-]* /.test(part) ? command(part) : code(part)));

// A bar for a share from 0 to 1, of something that must not run out.
export function gauge(share, text) {
  const tone = [[0.95, 'bad'], [0.85, 'warning'], [-Infinity, 'calm']].find(([from]) => share >= from)?.[1];
  return [text, tone && svg('svg', { class: `gauge ${tone}` }, svg('rect', { width: `${(share * 100).toFixed(0)}%`, height: '100%' }))];
}

// A column is `[heading, cell, order]`. Both functions get a row; with `order` the user can sort by it.
export function table(id, rows, columns, empty = 'None.') {
  if (rows.length === 0) return note(advice(empty));
  const sorted = choices.sorted.get(id);
  const order = columns.find(([heading]) => heading === sorted)?.[2] ?? (() => 0);
  const compare = (a, b) => (typeof a === 'string' ? byName(a, b) : (b ?? 0) - (a ?? 0));
  const shown = [...rows].sort((a, b) => compare(order(a), order(b))).slice(0, choices.unfolded.has(id) ? Infinity : MAX_ROWS);
  const headings = columns.map(([heading, , sorts]) => html('th', {}, sorts
    ? html('button', { 'data-sort': id, 'aria-pressed': String(heading === sorted) }, heading)
    : heading));
  const body = shown.map((row) => html('tr', { 'data-key': row.key ?? row.ID ?? row.name },
    columns.map(([heading, cell]) => html('td', { 'data-heading': heading }, cell(row)))));
  return [
    html('div', { class: 'scrolls' }, html('table', { id }, html('thead', {}, html('tr', {}, headings)), html('tbody', {}, body))),
    rows.length > MAX_ROWS && note(unfolder(id, rows.length)),
  ];
}

// Those findings of `shoal status` that `concerns` selects. What is known of a cause comes first.
export function findings(page, concerns) {
  const first = page.causes.flatMap(({ name, downNodes }) => [`service ${name}`, ...downNodes.map((node) => `node ${node}`)]);
  const place = (finding) => (first.includes(finding.Object) ? first.indexOf(finding.Object) : first.length);
  const all = (page.data.status?.Findings ?? []).filter(concerns).sort((a, b) => place(a) - place(b));
  const items = all.slice(0, choices.unfolded.has('findings') ? Infinity : MAX_FINDINGS).map((finding) => {
    const [kind, name] = finding.Object.split(' ');
    const exists = kind === 'node' || (kind === 'service' && page.services.has(name));
    return html('li', { 'data-key': `${finding.Object} ${finding.Fault}` },
      html('div', {},
        badge({ tone: toneOfFinding(finding), state: finding.Severity }), ' ',
        html(exists ? 'a' : 'strong', { href: exists && address(kind, name) }, finding.Object),
        finding.SinceNano && detail(`for ${age(page.now - finding.SinceNano / 1e6)}`)),
      html('div', {}, html('p', {}, prose(finding.What)), html('p', {}, toned('idle', 'What to do: '), advice(finding.Remedy))));
  });
  return all.length > 0 && card('Findings',
    html('ul', { id: 'findings' }, items),
    all.length > MAX_FINDINGS && note(unfolder('findings', all.length)),
    page.data.status.Omitted > 0 && note(`The manager has left out ${page.data.status.Omitted} more.`));
}
