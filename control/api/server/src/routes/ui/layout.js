// Where the boxes and lines of the map are. Pure.
import { OUTSIDE } from './model.js';

// Sizes, px.
const BOX_GAP = 14;
const LANE_GAP = 8;
const MARGIN = 14;
const SWEEPS = 8;

// Places for `names`, in columns from the callers inwards. They depend only on who calls
// whom, so that the map stays still while the numbers change. `size` has the `width` and `height` of a
// box, and the `gap` between columns.
export function layOut(names, pairs, size) {
  const boxes = new Map([...names].sort().map((name) => [name, { name, height: size.height, column: 0, left: [], right: [] }]));
  const lines = pairs.map(({ key, from, to }) => ({ key, from: boxes.get(from), to: boxes.get(to) }));
  lines.sort((a, b) => (a.key < b.key ? -1 : 1));
  const between = lines.filter(({ from, to }) => from !== to);
  assignColumns([...boxes.values()], between);
  // A line gets a lane in each column that it passes, so that it crosses no box.
  for (const line of between) {
    const [first, last] = line.isBack ? [line.to, line.from] : [line.from, line.to];
    line.spots = [first];
    for (let column = first.column + 1; column <= last.column; column += 1) {
      const spot = column === last.column ? last : { height: 0, column, left: [], right: [] };
      spot.left.push(line.spots.at(-1));
      line.spots.at(-1).right.push(spot);
      line.spots.push(spot);
    }
  }
  let [width, height] = [0, 0];
  for (const columns of islands(boxes)) {
    const corner = arrange(columns, size, height);
    [width, height] = [Math.max(width, corner.x), corner.y];
  }
  return { boxes, lines, width, height };
}

// The columns of each group that no line joins to another, so that unrelated stacks do not mingle.
function* islands(boxes) {
  const rest = new Set(boxes.values());
  for (const first of rest) {
    const [spots, columns] = [new Set([first]), []];
    for (const spot of spots) {
      rest.delete(spot);
      (columns[spot.column] ??= []).push(spot);
      for (const next of [...spot.left, ...spot.right]) spots.add(next);
    }
    yield columns.filter(Boolean);
  }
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

// Moves everything towards its neighbours, from the left and from the right in turn. All stay below
// `start`. Returns the far corner.
function arrange(columns, { width, height, gap }, start) {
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
  // No column juts out beyond the longest, which keeps the map within a phone's width.
  const span = (column) => column.at(-1).y - column[0].y;
  const longest = columns.reduce((a, b) => (span(b) > span(a) ? b : a));
  for (const column of columns) {
    const shift = Math.max(0, longest[0].y - column[0].y) + Math.min(0, longest.at(-1).y - column.at(-1).y);
    for (const spot of column) spot.y += shift;
  }
  const top = longest[0].y - height / 2 - MARGIN - start;
  let x = MARGIN;
  for (const column of columns) {
    for (const spot of column) Object.assign(spot, { x, width, y: spot.y - top });
    x += width + gap;
  }
  const bottom = Math.max(...columns.map((column) => column.at(-1).y));
  return { x: x - gap + MARGIN, y: bottom + height / 2 + MARGIN };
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

// A line as cubic curves, each of four points.
export function course({ from, spots, isBack }) {
  if (!spots) {
    const [x, y] = [from.x + from.width, from.y - from.height / 2];
    return [[[x - 16, y], [x - 16, y - 20], [x + 30, y - 4], [x, y + 8]]];
  }
  const curves = spots.slice(1).map((right, index) => {
    const left = spots[index];
    const [x1, y1] = [left.x + left.width, port(left, 'right', right, isBack)];
    const [x2, y2] = [right.x, port(right, 'left', left, isBack)];
    return [[x1, y1], [(x1 + x2) / 2, y1], [(x1 + x2) / 2, y2], [x2, y2]];
  });
  return isBack ? curves.map((curve) => curve.reverse()).reverse() : curves;
}
