// Runs the page: asks while it is visible, draws the view that the address names, and takes the user's input.
import { $, show } from './dom.js';
import { areFlowsLost, flows, plainPairs } from './flows.js';
import { VIEWS, showFrame } from './frame.js';
import { unique } from './lists.js';
import { followLog, log, logLines } from './log.js';
import { logIn } from './login.js';
import { understand } from './model.js';
import { choices, note } from './parts.js';
import { poll } from './sources.js';

// What the state of a service follows from, which all views show.
const ALWAYS = ['status', 'services', 'nodes', 'requests', 'balancers', 'connections', 'volumes'];
// Times, ms: between drawings, for answers to be drawn together, until a stream is tried again, and for "Copied".
const TICK = 1000;
const GATHER = 150;
const RESUME = 3000;
const CONFIRM = 2000;

let timer = null;
let due = Infinity;

function drawWithin(delay) {
  if (performance.now() + delay >= due) return;
  clearTimeout(timer);
  due = performance.now() + delay;
  timer = setTimeout(() => {
    due = Infinity;
    if (document.hidden) return;
    drawWithin(TICK);
    draw();
  }, delay);
}

// Addresses are `#VIEW` and `#VIEW/NAME`. The name goes into paths of the API, so it cannot be one of dots.
function chosen() {
  const [, kind, encoded = ''] = /^#(\w+)(?:\/(.+))?$/.exec(location.hash) ?? [];
  const name = new URLSearchParams(`name=${encoded}`).get('name');
  const view = VIEWS.get(kind);
  return view && Boolean(view.tab) === /[^.]/.test(name) ? { view, name } : { view: VIEWS.get('overview'), name: '' };
}

function draw() {
  const { view, name } = chosen();
  const { data, errors } = poll(unique([...ALWAYS, ...view.needs]), name, () => drawWithin(GATHER));
  followLog(view === VIEWS.get('service') ? name : null);
  const model = understand(data, plainPairs(data.connections));
  const page = {
    ...model,
    ...filters(model.services),
    data,
    name,
    // The browser's clock may be wrong.
    now: Date.now() + (data.status?.ahead ?? 0),
    width: $('view').clientWidth - 2,
    log: { lines: logLines, error: log.error },
    gaps: gaps(data),
  };
  showFrame(page, view, { ...errors, flows: flows.error });
  const [first] = view.needs;
  keepingInSight(() => show($('view'), data[first] ? view.draw(page) : !errors[first] && note('Loading from the manager …')));
}

function filters(services) {
  const words = $('filter').value.trim().toLowerCase();
  const matches = (...texts) => texts.some((text) => text?.toLowerCase().includes(words));
  const matchesService = (name) => {
    const { image, labels = {} } = services.get(name) ?? {};
    return matches(name, image) || matches(...Object.entries(labels).map((label) => label.join('=')));
  };
  return { matches, matchesService };
}

// What the figures of calls lack.
function gaps({ requests, balancers, connections }) {
  const silent = [balancers, connections].flatMap((answer) => answer?.Missing ?? []).map(({ Node }) => Node);
  const nodes = unique([...requests?.MissingNodes ?? [], ...silent]);
  return [
    nodes.length > 0 && `Calls made on ${nodes.join(', ')} are missing. `,
    requests?.Truncated && 'There are more pairs than can be tracked. ',
    areFlowsLost() && 'There are more new connections than nodes report, so the rates of plain connections are too low.',
  ];
}

// A log that was at its end stays there, and a map whose shape has changed is scrolled to the cause.
function keepingInSight(change) {
  const shape = () => $('map')?.getAttribute('viewBox');
  const [lines, before] = [$('log'), shape()];
  const wasAtEnd = !lines || lines.scrollTop + lines.clientHeight >= lines.scrollHeight - 5;
  change();
  if (wasAtEnd) $('log')?.scrollTo(0, $('log').scrollHeight);
  const box = shape() !== before && ($('map')?.querySelector('.cause') ?? (!before && $('map')?.querySelector('a')));
  if (!box) return;
  const [inner, outer] = [box, $('map-frame')].map((one) => one.getBoundingClientRect());
  $('map-frame').scrollBy((inner.left + inner.right - outer.left - outer.right) / 2, (inner.top + inner.bottom - outer.top - outer.bottom) / 2);
}

async function copy(button) {
  const text = button.dataset.copy;
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // Browsers have that interface only over TLS and at localhost.
    getSelection().selectAllChildren(button.previousSibling);
    if (!document.execCommand('copy')) return;
  }
  choices.copied = text;
  setTimeout(() => { choices.copied = null; }, CONFIRM);
}

function runStreams() {
  for (const stream of [flows, log]) {
    if (document.hidden) stream.stop();
    else stream.resume();
  }
}

await logIn();
document.addEventListener('click', async ({ target }) => {
  const { unfold, sort, copy: text } = target.dataset;
  if (unfold && !choices.unfolded.delete(unfold)) choices.unfolded.add(unfold);
  if (sort) choices.sorted.set(sort, choices.sorted.get(sort) === target.textContent ? null : target.textContent);
  if (text) await copy(target);
  drawWithin(0);
});
for (const event of ['pointerover', 'focusin']) {
  document.addEventListener(event, ({ target }) => {
    const name = target.closest('#map a')?.dataset.name ?? null;
    if (name !== choices.pointed) drawWithin(0);
    choices.pointed = name;
  });
}
window.addEventListener('hashchange', () => {
  $('filter').value = '';
  choices.unfolded.clear();
  choices.pointed = null;
  show($('view'));
  $('view').focus({ preventScroll: true });
  draw();
  window.scrollTo(0, 0);
});
for (const event of ['input', 'resize', 'visibilitychange']) window.addEventListener(event, () => drawWithin(0));
document.addEventListener('visibilitychange', runStreams);
setInterval(runStreams, RESUME);
flows.follow('shoal/flows?all=1');
drawWithin(0);
