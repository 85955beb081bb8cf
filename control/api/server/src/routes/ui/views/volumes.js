// The copies of the volumes on all nodes, their moves, standbys and backups.
import { fromNow, size, utc } from '../format.js';
import { worstFirst } from '../model.js';
import { badge, card, choices, detail, findings, joined, link, note, prose, serviceLink, table, unfolder } from '../parts.js';

export const isAboutVolumes = (finding) => /^(volume|move|standby|takeover|backup|protection|copy)/.test(finding.Fault);

export function volumes(page) {
  const keyOf = (copy) => `${copy.Name} ${copy.NodeID}`;
  const measured = new Map((page.data.sizes?.Copies ?? []).map((copy) => [keyOf(copy), copy]));
  const time = (key) => ({ files }) => files[key] && utc(Date.parse(files[key]));
  const copies = page.data.volumes.Copies.filter((copy) => page.matches(copy.Name, copy.Node, ...copy.Services))
    .map((copy) => ({ ...copy, key: keyOf(copy), name: copy.Name, files: measured.get(keyOf(copy)) ?? {}, ...copyState(copy, page.down) }));
  // Nodes remember the host paths of removed stacks.
  const relevant = copies.filter(({ Name, State, Services }) => (
    !Name.startsWith('/') || State === 'disputed' || Services.some((name) => page.services.has(name))));
  const shown = choices.unfolded.has('unused-paths') ? copies : relevant;
  const unused = copies.length - relevant.length;
  const moves = page.data.moves ?? [];
  return [
    findings(page, isAboutVolumes),
    moves.length > 0 && card('Moves', table('moves', moves, [
      ['Volumes', (move) => move.Volumes.join(', ')],
      ['State', ({ State }) => badge({ tone: State === 'failed' ? 'bad' : 'calm', state: State })],
      ['Nodes', ({ From, To }) => `${From} → ${To}`],
      ['Copied', ({ Pass, Done, Total }) => Pass > 0 && `${size(Done)} of ${size(Total)} in pass ${Pass}`],
      ['Reason', (move) => prose(move.Error ?? '')],
    ])),
    card('Volumes', table('volumes', shown.sort(worstFirst), [
      ['Volume', (copy) => copy.name, (copy) => copy.name],
      ['Copy', (copy) => [badge(copy), copy.MovingTo && detail(`moving to ${copy.MovingTo}`)]],
      ['Node', (copy) => link('node', copy.Node), (copy) => copy.Node],
      ['Used by', (copy) => joined(copy.Services.map((name) => serviceLink(page, name)))],
      ['Standby', (copy) => copy.State === 'current' && standby(page, copy)],
      ['Last backup', (copy) => copy.State === 'current' && lastSuccess(page, copy, 'Backup')],
      ['Last tested restore', (copy) => copy.State === 'current' && lastSuccess(page, copy, 'Test')],
      ['Size', ({ files }) => typeof files.Size === 'number' && size(files.Size), ({ files }) => files.Size],
      ['Created', time('CreatedAt')],
      ['Last written', time('WrittenAt')],
    ]),
    unused > 0 && note(`Host paths that no service uses: ${unused}. `, unfolder('unused-paths', copies.length)),
    note('Sizes and times are read every five minutes.')),
    recoverable(page, measured),
  ];
}

// The list that `shoal volume recover` chooses from, without the copies that tasks use.
function recoverable(page, measured) {
  const rows = (page.data.copies?.Copies ?? [])
    .filter((copy) => !['current', 'local'].includes(copy.Kind) && page.matches(copy.Name, copy.Node, ...copy.Services))
    .map((copy) => {
      const files = measured.get(`${copy.StoredAs} ${copy.NodeID}`) ?? {};
      const time = copy.TimeNano ? copy.TimeNano / 1e6 : Date.parse(files.WrittenAt) || null;
      return { ...copy, key: `${copy.Name} ${copy.Kind} ${copy.StoredAs} ${copy.NodeID}`, time, bytes: copy.Size ?? files.Size };
    })
    .sort((a, b) => a.Name.localeCompare(b.Name) || b.time - a.time);
  return rows.length > 0 && card('Copies to recover from', table('copies', rows, [
    ['Volume', (copy) => copy.Name],
    ['Kind', ({ Kind, Unavailable }) => [badge({ tone: Unavailable ? 'idle' : 'good', state: Kind }), Unavailable && detail(Unavailable)]],
    ['Place', ({ Node, Kind, StoredAs }) => [Node ? link('node', Node) : 'repository', Kind === 'kept' && detail(StoredAs)]],
    ['Time', ({ time }) => time && utc(time)],
    ['Size', ({ bytes }) => typeof bytes === 'number' && size(bytes)],
  ]), note(prose('`shoal volume recover VOLUME` also lists the earlier snapshots.')));
}

function standby({ data, now }, { Name, Node }) {
  const pair = data.standbys?.find((one) => one.State !== 'taken-over' && one.Node === Node && one.Volumes.includes(Name));
  if (!pair) return data.standbys && 'none';
  return [link('node', pair.Standby), detail(pair.CopiedNano ? `copied ${fromNow(pair.CopiedNano / 1e6, now)}` : 'no complete copy')];
}

function lastSuccess({ data, now }, { Name, Services }, work) {
  const attempts = data.backups?.Series?.find((one) => Services.some((service) => one.Name === `${Name}@${service}`))?.History[work];
  const last = attempts?.SucceededNano ? fromNow(attempts.SucceededNano / 1e6, now) : 'never';
  return data.backups && (attempts?.Failures ? [badge({ tone: 'bad', state: 'failed' }), detail(`last success: ${last}`)] : last);
}

function copyState({ State, Node }, down) {
  if (down.has(Node)) return { tone: State === 'current' ? 'bad' : 'idle', state: `${State}, node is down` };
  return { tone: { current: 'good', disputed: 'bad' }[State] ?? 'idle', state: State };
}
