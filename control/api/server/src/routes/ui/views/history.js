// A stack's revisions, and the comparison of two. A revision's page has the name `STACK/NUMBER[/FROM]`.
import { html } from '../dom.js';
import { fromNow, utc } from '../format.js';
import { address, badge, card, command, detail, link, note, table, toned } from '../parts.js';

const TONES = { succeeded: 'good', failed: 'bad', interrupted: 'warning', 'in-progress': 'calm' };

const revisionLink = (text, ...parts) => html('a', { href: address('revision', parts.join('/')) }, text);
const result = ({ Outcome }) => badge({ tone: TONES[Outcome] ?? 'idle', state: Outcome });

function source({ Restores, Origin }) {
  if (Restores) return `rollback to ${Restores}`;
  return Origin.Directory ? [Origin.Directory, detail(Origin.Machine)] : 'running services';
}

// Each row can be compared with the `chosen` revision, by default the newest.
export function history(page, stack, chosen) {
  const rows = (page.data.history?.Revisions ?? []).map((row) => ({ ...row, key: row.Number })).reverse();
  const to = chosen ?? rows[0]?.key;
  return rows.length > 0 && card('History', table('history', rows, [
    ['Revision', ({ key }) => revisionLink(key, stack, key)],
    ['Result', result],
    ['Started', (row) => [fromNow(row.StartedNano / 1e6, page.now), detail(utc(row.StartedNano / 1e6))]],
    ['Author', (row) => row.Author || 'unknown'],
    ['Services', (row) => row.Content.Services],
    ['Source', source],
    ['Compare', ({ key }) => key !== to && revisionLink(`with ${to}`, stack, to, key)],
  ]));
}

function changes(page, { Number: number, Content: { From, Changes } }) {
  const value = (key, lacking) => (row) => (
    row.Field && row.Change !== lacking && (row[key] === null ? toned('idle', 'hidden') : html('code', {}, row[key])));
  return From && card(`Changes from revision ${From} to ${number}`,
    table('changes', Changes.filter((row) => page.matches(row.Object, row.Field)), [
      ['Object', (row) => row.Object],
      ['Field', (row) => row.Field],
      ['Change', (row) => row.Change],
      ['Before', value('Before', 'added')],
      ['After', value('After', 'removed')],
    ], 'No differences.'),
    note('Values that may contain a variable are hidden.'));
}

function services(page, { Objects, Nodes }) {
  const rows = Object.entries(Objects).filter(([name]) => name.startsWith('service ') && page.matches(name))
    .map(([name, fields]) => ({ name: name.replace('service ', ''), fields }));
  const mounted = (kinds) => ({ fields }) => Object.entries(fields).filter(([name]) => kinds.test(name)).map(([name, value]) => (
    html('div', {}, value, detail(name.replace(kinds, 'at '), Object.hasOwn(Nodes, value) && ` on ${Nodes[value].join(', ')}`))));
  return card('Services', table('revision', rows, [
    ['Service', (row) => row.name],
    ['Image', ({ fields }) => [fields.Image?.split('@')[0], detail((fields.Image?.split('@')[1] ?? fields.ImageID)?.slice(0, 19))]],
    ['Mode', ({ fields }) => fields.Mode],
    ['Data', mounted(/^Data /)],
    ['Files', mounted(/^(Files|Secret|Config) /)],
  ]));
}

export function revision(page) {
  const [stack] = page.name.split('/');
  const shown = page.data.revision;
  // The name is a label's value, which may be anything. Only a plain word is offered to a shell.
  const rollback = /^\w[\w.-]*$/.test(stack) && command(`shoal stack rollback ${stack} ${shown.Number}`);
  return [
    html('div', { class: 'title' }, html('h1', {}, `Revision ${shown.Number} of `, link('stack', stack)), result(shown), rollback),
    changes(page, shown),
    services(page, shown.Content),
    history(page, stack, shown.Number),
  ];
}
