// Draws who calls whom, by HTTP or by plain connections. On a narrow screen calls lead downwards.
import { html, svg } from './dom.js';
import { latency, number, percent } from './format.js';
import { course, layOut } from './layout.js';
import { grouped, unique } from './lists.js';
import { OUTSIDE, errorShare, isTroubled, worstFirst } from './model.js';
import { address, card, choices, note, toned, unfolder } from './parts.js';

// Boxes until the user asks for all, and lines in any case. Failing ones come first.
const MAX_BOXES = 20;
const MAX_LINES = 600;
// Up to so many lines all have their labels; beyond, only failing ones and those that are pointed at.
const MAX_LABELLED = 14;
// Sizes, px. Names have a font of fixed width.
const BOX_HEIGHT = 62;
const LETTER_WIDTH = 7.9;
const STATE_LETTER_WIDTH = 6.9;
const [MIN_LETTERS, MAX_LETTERS] = [13, 24];
const NARROW = 700;
const GOOD_HEIGHT = 600;
// A map that would have to shrink further to fit is scrolled.
const MIN_SCALE = 0.8;
const MAX_SCALE = 1.15;

// The map of the names that `concerns` selects, and of those that they call or are called by.
export function map(page, concerns) {
  const near = page.pairs.filter(({ from, to }) => concerns(from) || concerns(to));
  // A dead service belongs on the map even if its callers have given up.
  const red = [...page.services.values()].filter(({ name, tone }) => tone === 'bad' && concerns(name));
  const all = unique([...red.map(({ name }) => name), ...near.flatMap(({ from, to }) => [from, to])]);
  if (all.length === 0) return card('Service map', note('No requests or connections have been seen yet.'));
  const names = new Set(all.length <= MAX_BOXES || choices.unfolded.has('map') ? all : foremost(page, all, near));
  const pairs = near.filter(({ from, to }) => names.has(from) && names.has(to));
  return card('Service map',
    html('div', { id: 'map-frame', class: 'scrolls' }, drawing(page, [...names], pairs.slice(0, MAX_LINES))),
    note(toned('key calm', 'HTTP requests'), toned('key idle', 'plain connections'), toned('key bad', 'failing'), page.gaps),
    pairs.length > MAX_LINES && note(`${MAX_LINES} of ${pairs.length} lines are drawn.`),
    all.length > MAX_BOXES && note(
      names.size < all.length && `${names.size} of ${all.length} are drawn: failing services first, then the busiest. Filter to see others. `,
      unfolder('map', all.length)));
}

// Those in trouble and their neighbours. Without any, the busiest with all that they call.
function foremost(page, all, pairs) {
  const services = all.map((name) => page.services.get(name) ?? { name, tone: 'idle', rate: 0 }).sort(worstFirst);
  const troubled = services.filter(isTroubled).map(({ name }) => name);
  if (troubled.length > 0) {
    const ends = pairs.map(({ from, to }) => [from, to]).filter((both) => both.some((name) => troubled.includes(name)));
    return unique([...troubled, ...ends.flat()]).slice(0, MAX_BOXES);
  }
  // By orders of magnitude, so that the choice seldom changes.
  const weight = ({ rate }) => Math.ceil(Math.log10(1 + rate));
  const stacks = grouped(services.sort((a, b) => weight(b) - weight(a)), ({ stack, name }) => stack || name);
  const chosen = new Set(all.filter((name) => name === OUTSIDE));
  for (const { name } of [...stacks.values()].flat()) {
    if (chosen.size >= MAX_BOXES) break;
    for (const { from, to } of pairs) if (from === name) chosen.add(from).add(to);
  }
  return [...chosen].slice(0, MAX_BOXES);
}

function drawing(page, names, pairs) {
  const widths = names.flatMap((name) => [
    Math.max(MIN_LETTERS, shortened(name).length) * LETTER_WIDTH,
    (shortened(page.services.get(name)?.state ?? '').length + 2) * STATE_LETTER_WIDTH,
  ]);
  const boxWidth = Math.ceil(Math.max(...widths)) + 24;
  const isUpright = page.width < NARROW;
  const turn = ([x, y]) => (isUpright ? [y, x] : [x, y]);
  const [along, across] = turn([boxWidth, BOX_HEIGHT]);
  const places = layOut(names, pairs, { width: along, height: across, gap: isUpright ? 58 : 120 });
  const [width, height] = turn([places.width, places.height]);
  const scale = Math.max(MIN_SCALE, Math.min(MAX_SCALE, page.width / width, GOOD_HEIGHT / height));
  const courses = new Map(places.lines.map((one) => [one.key, course(one).map((curve) => curve.map(turn))]));
  const pointed = names.includes(choices.pointed) && choices.pointed;
  const most = Math.max(1, ...pairs.map((pair) => pair.rate));
  // Failing lines are drawn last, so that no other hides them.
  const lines = [...pairs].reverse().map((pair) => {
    const isPointed = pair.from === pointed || pair.to === pointed;
    const isLabelled = isPointed || pair.isFailing || pairs.length <= MAX_LABELLED;
    return line(pair, courses.get(pair.key), { most, isLabelled, isFaded: pointed && !isPointed });
  });
  const boxes = [...places.boxes.values()].map(({ name, x, y }) => box(name, page.services.get(name), turn([x, y - across / 2]), boxWidth));
  const size = { width: Math.floor(width * scale), height: Math.floor(height * scale), viewBox: `0 0 ${width} ${height}` };
  return svg('svg', { id: 'map', role: 'group', 'aria-label': 'Service map; the same data is also available as a table', ...size }, lines, boxes);
}

function line(pair, curves, { most, isLabelled, isFaded }) {
  const { key, from, to, protocol, rate, errors, open, figures, isFailing } = pair;
  const d = curves.map(([start, ...rest], index) => `${index === 0 ? 'M' : 'L'}${start}C${rest.join(' ')}`).join('');
  const [[x1, y1], , , [x2, y2]] = curves[0];
  const [x, y] = [(x1 + x2) / 2, (y1 + y2) / 2];
  let figure = rate === 0 && open > 0 ? `${open} open` : `${number(rate)}/s`;
  if (isFailing) figure = errors > 0 ? `✕ ${percent(errorShare(pair))}` : '✕';
  const kinds = ['call', figures ? 'calm' : 'idle', rate + open === 0 && 'unused', isFailing && 'bad', isFaded && 'faded'];
  return svg('g', { class: kinds.filter(Boolean).join(' '), 'data-key': key },
    svg('path', { d, 'stroke-width': (1.3 + 1.7 * Math.sqrt(rate / most)).toFixed(1) }),
    isLabelled && from !== to && [
      svg('text', { x, y: y + (figures ? 4 : 10) }, figure),
      !figures && svg('text', { x, y: y - 3 }, protocol.replace(/,.*/, ' …')),
    ],
    svg('title', {}, `${from} → ${to}: ${protocol}, ${number(rate)}/s, ${percent(errorShare(pair))} fail`));
}

const shortened = (text) => (text.length > MAX_LETTERS ? `${text.slice(0, 9)}…${text.slice(10 - MAX_LETTERS)}` : text);

function box(name, service, place, width) {
  const short = shortened(name);
  const kinds = `${service?.tone ?? 'idle'}${service?.isCause ? ' cause' : ''}`;
  const attributes = { class: kinds, transform: `translate(${place})`, 'data-key': name, 'data-name': name };
  const frame = [svg('title', {}, name), svg('rect', { width, height: BOX_HEIGHT, rx: service ? 8 : BOX_HEIGHT / 2 })];
  if (!service) return svg('a', attributes, frame, svg('text', { class: 'name', x: width / 2, y: 35, 'text-anchor': 'middle' }, short));
  const { running, desired, state, p99 } = service;
  return svg('a', { ...attributes, href: address('service', name) }, frame,
    svg('text', { class: 'name', x: 12, y: 19 }, short),
    svg('text', { class: 'state', x: 12, y: 36 }, `${isTroubled(service) ? '✕' : '●'} ${shortened(state)}`),
    svg('text', { x: 12, y: 52 }, `${running}/${desired}${p99 ? ` · p99 ${latency(p99)}` : ' tasks'}`));
}
