// Draws who calls whom, and plots. It knows no API: page.js gives it pairs and numbers.
'use strict';

// Pairs that are drawn. The manager lists those with errors first, then the busiest.
const MAX_DRAWN = 200;
// Up to so many lines all have their rates written at them; beyond, only those with errors.
const MAX_LABELLED = 16;
// Letters that a box has room for.
const MIN_LETTERS = 16;
const MAX_NAME = 26;
// Sizes, px. Names have a font of fixed width.
const BOX_HEIGHT = 38;
const LETTER_WIDTH = 7.3;
const COLUMN_GAP = 84;
const BOX_GAP = 18;
const LANE_GAP = 6;
const MARGIN = 22;
// A map that would have to shrink further to fit is scrolled.
const MIN_SCALE = 0.8;
const PLOT = { width: 120, height: 20 };
const SWEEPS = 8;
const OUTSIDE = 'outside';

function shape(tag, attributes = {}, ...children) {
  const made = document.createElementNS(document.getElementById('map').namespaceURI, tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

// ---------------------------------------------------------------- where things are

// Places for the names of `pairs`, in columns from the callers inwards. They depend only on who calls
// whom, so that the map stays still while the numbers change.
function layOut(pairs) {
  const names = [...new Set(pairs.flatMap(({ from, to }) => [from, to]))].sort();
  const boxes = new Map(names.map((name) => [name, { name, height: BOX_HEIGHT, column: 0, left: [], right: [] }]));
  const lines = pairs.map(({ key, from, to }) => ({ key, from: boxes.get(from), to: boxes.get(to) }));
  lines.sort((a, b) => (a.key < b.key ? -1 : 1));
  const between = lines.filter(({ from, to }) => from !== to);
  assignColumns([...boxes.values()], between);
  const columns = [];
  const place = (spot) => { (columns[spot.column] ??= []).push(spot); return spot; };
  boxes.forEach(place);
  // A line gets a lane in each column that it passes, so that it crosses no box.
  for (const line of between) {
    const [first, last] = line.isBack ? [line.to, line.from] : [line.from, line.to];
    line.spots = [first];
    for (let column = first.column + 1; column <= last.column; column += 1) {
      const spot = column === last.column ? last : place({ height: 0, column, left: [], right: [] });
      spot.left.push(line.spots.at(-1));
      line.spots.at(-1).right.push(spot);
      line.spots.push(spot);
    }
  }
  return { boxes, lines, ...arrange(columns.filter(Boolean)) };
}

// Each service is to the right of all its callers. Of a circle, the call that closes it leads back.
function assignColumns(boxes, lines) {
  const calls = new Map(boxes.map((box) => [box, lines.filter((line) => line.from === box)]));
  const called = new Set(lines.map((line) => line.to));
  const [seen, open, order] = [new Set(), new Set(), []];
  const visit = (box) => {
    if (seen.has(box)) return;
    seen.add(box);
    open.add(box);
    for (const line of calls.get(box)) {
      line.isBack = open.has(line.to);
      visit(line.to);
    }
    open.delete(box);
    order.unshift(box);
  };
  const rank = (box) => (box.name === OUTSIDE ? 0 : 1 + Number(called.has(box)));
  [...boxes].sort((a, b) => rank(a) - rank(b)).forEach(visit);
  const onward = (box) => calls.get(box).filter((line) => !line.isBack).map((line) => line.to);
  for (const box of order) {
    for (const next of onward(box)) next.column = Math.max(next.column, box.column + 1);
  }
  // A caller that nobody calls stands next to what it calls.
  for (const box of order.filter((one) => rank(one) === 1 && onward(one).length > 0)) {
    box.column = Math.min(...onward(box).map((next) => next.column)) - 1;
  }
}

// Moves everything towards its neighbours, from the left and from the right in turn.
function arrange(columns) {
  columns.forEach((column) => stack(column, () => 0));
  for (let sweep = 0; sweep < SWEEPS; sweep += 1) {
    const side = sweep % 2 === 0 ? 'left' : 'right';
    for (const column of side === 'left' ? columns : [...columns].reverse()) {
      stack(column, (spot) => {
        const others = spot[side].length > 0 ? spot[side] : [spot];
        return others.reduce((sum, other) => sum + other.y, 0) / others.length;
      });
    }
  }
  const top = Math.min(...columns.map(([first]) => first.y)) - BOX_HEIGHT / 2 - MARGIN;
  let x = MARGIN;
  for (const column of columns) {
    const letters = Math.max(MIN_LETTERS, ...column.map(({ name = '' }) => Math.min(name.length, MAX_NAME)));
    const width = Math.ceil(letters * LETTER_WIDTH) + 16;
    for (const spot of column) Object.assign(spot, { x, width, y: spot.y - top });
    x += width + COLUMN_GAP;
  }
  const bottom = Math.max(...columns.map((column) => column.at(-1).y));
  return { width: x - COLUMN_GAP + MARGIN, height: bottom + BOX_HEIGHT / 2 + MARGIN };
}

// Puts each spot of a column as near to the height that it wishes as the others allow. Those that
// would overlap form a group, which moves to the mean of their wishes.
function stack(column, wish) {
  const wishes = new Map(column.map((spot) => [spot, wish(spot)]));
  column.sort((a, b) => wishes.get(a) - wishes.get(b));
  const groups = [];
  let offset = 0;
  column.forEach((spot, index) => {
    const above = column[index - 1];
    if (above) offset += (above.height + spot.height) / 2 + (above.name || spot.name ? BOX_GAP : LANE_GAP);
    spot.offset = offset;
    let group = { spots: [spot], sum: wishes.get(spot) - offset };
    while (groups.length > 0 && groups.at(-1).sum / groups.at(-1).spots.length > group.sum / group.spots.length) {
      const before = groups.pop();
      group = { spots: [...before.spots, ...group.spots], sum: before.sum + group.sum };
    }
    groups.push(group);
  });
  for (const { spots, sum } of groups) {
    for (const spot of spots) spot.y = sum / spots.length + spot.offset;
  }
}

// The height at which a line meets a side of a box. The lines of a side are spread over it.
function port(box, side, other, isBack) {
  const all = [...box[side]].sort((a, b) => a.y - b.y);
  const index = isBack ? all.lastIndexOf(other) : all.indexOf(other);
  return box.y + (((index + 1) / (all.length + 1)) - 0.5) * box.height;
}

// A line's path, and the place for its text.
function course({ from, spots, isBack }) {
  if (!spots) {
    const [x, y] = [from.x + from.width, from.y - BOX_HEIGHT / 2];
    return { path: `M${x - 16} ${y} C${x - 16} ${y - 20} ${x + 30} ${y - 4} ${x} ${y + 6}`, x: x + 34, y: y - 6 };
  }
  const hops = spots.slice(1).map((right, index) => {
    const left = spots[index];
    const ends = [[left.x + left.width, port(left, 'right', right, isBack)], [right.x, port(right, 'left', left, isBack)]];
    return isBack ? ends.reverse() : ends;
  });
  if (isBack) hops.reverse();
  const curves = hops.map(([[x1, y1], [x2, y2]], index) => {
    const middle = (x1 + x2) / 2;
    return `${index === 0 ? 'M' : 'L'}${x1} ${y1} C${middle} ${y1} ${middle} ${y2} ${x2} ${y2}`;
  });
  const [[x1, y1], [x2, y2]] = hops.at(-1);
  return { path: curves.join(' '), x: (x1 + x2) / 2, y: (y1 + y2) / 2 + (isBack ? 13 : -5) };
}

// ---------------------------------------------------------------- drawing

// What is drawn, and the pairs that it was laid out for.
let drawn = { key: null };

// A pair has `key`, `from`, `to`, `rate`, `isFailing`, a short `label` and a `title`. `describe` gives
// a name's `href` and the `note` below it.
function drawMap(all, describe) {
  const pairs = all.slice(0, MAX_DRAWN);
  const key = pairs.map((pair) => pair.key).sort().join();
  if (key !== drawn.key && pairs.length > 0) drawn = { key, ...build(layOut(pairs)) };
  if (pairs.length === 0) return;
  const most = Math.max(...pairs.map((pair) => pair.rate), 1);
  for (const pair of pairs) {
    const { group, path, text, title } = drawn.lines.get(pair.key);
    group.classList.toggle('failing', pair.isFailing);
    group.classList.toggle('idle', pair.rate === 0);
    group.classList.toggle('labelled', pair.isFailing || pairs.length <= MAX_LABELLED);
    path.setAttribute('stroke-width', (1 + 4 * Math.sqrt(pair.rate / most)).toFixed(1));
    text.textContent = pair.label;
    title.textContent = pair.title;
    // No other line is to hide it.
    if (pair.isFailing) group.parentNode.querySelector('a').before(group);
  }
  for (const [name, { link, note }] of drawn.boxes) {
    const described = describe(name);
    if (described.href) link.setAttribute('href', described.href);
    else link.removeAttribute('href');
    note.textContent = described.note;
  }
}

function build({ boxes, lines, width, height }) {
  const map = document.getElementById('map');
  const focused = map.contains(document.activeElement) && document.activeElement.dataset.name;
  const made = { boxes: new Map(), lines: new Map() };
  for (const line of lines) {
    const { path: d, x, y } = course(line);
    const parts = { path: shape('path', { d }), text: shape('text', { x, y }), title: shape('title') };
    made.lines.set(line.key, { ...line, ...parts, group: shape('g', { class: 'call' }, ...Object.values(parts)) });
  }
  for (const [name, box] of boxes) {
    const short = name.length > MAX_NAME ? `${name.slice(0, 10)}…${name.slice(11 - MAX_NAME)}` : name;
    const note = shape('text', { x: 8, y: 31, class: 'note' });
    const link = shape(
      'a',
      { transform: `translate(${box.x} ${box.y - BOX_HEIGHT / 2})`, 'data-name': name },
      shape('title', {}, name),
      shape('rect', { width: box.width, height: BOX_HEIGHT, rx: name === OUTSIDE ? 14 : 3 }),
      shape('text', { x: 8, y: 16 }, short),
      note,
    );
    for (const event of ['pointerenter', 'focus']) link.addEventListener(event, () => stress(box));
    for (const event of ['pointerleave', 'blur']) link.addEventListener(event, () => stress(null));
    made.boxes.set(name, { link, note });
  }
  document.getElementById('drawing').replaceChildren(
    ...[...made.lines.values()].map(({ group }) => group),
    ...[...made.boxes.values()].map(({ link }) => link),
  );
  map.setAttribute('viewBox', `0 0 ${width} ${height}`);
  Object.assign(map.style, { maxWidth: `${width}px`, minWidth: `${width * MIN_SCALE}px` });
  made.boxes.get(focused)?.link.focus();
  return made;
}

// Shows the calls from and to one box, with their rates, and fades the others. `null`: all alike.
function stress(box) {
  for (const { group, from, to } of drawn.lines?.values() ?? []) {
    const isItsOwn = from === box || to === box;
    group.classList.toggle('stressed', isItsOwn);
    group.classList.toggle('faded', box !== null && !isItsOwn);
  }
}

// A small plot from zero up, the newest value at the right. A value that is missing leaves a gap.
function plot(values, points, title) {
  const most = Math.max(...values.map((value) => value ?? 0)) || 1;
  const step = (PLOT.width - 4) / (Math.max(points, values.length) - 1);
  const d = values.map((value, index) => {
    if (value === undefined) return '';
    const [x, y] = [PLOT.width - 2 - (values.length - 1 - index) * step, PLOT.height - 2 - (value / most) * (PLOT.height - 4)];
    return `${values[index - 1] === undefined ? 'M' : 'L'}${x.toFixed(1)} ${y.toFixed(1)}h0`;
  });
  return shape('svg', { class: 'plot', role: 'img', ...PLOT }, shape('title', {}, title), shape('path', { d: d.join('') }));
}
