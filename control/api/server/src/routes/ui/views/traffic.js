// Tables and plots of calls, which several views have.
import { html } from '../dom.js';
import { latency, number, percent } from '../format.js';
import { errorShare } from '../model.js';
import { card, detail, note, prose, serviceLink, table, toned } from '../parts.js';
import { requestPlots } from '../plot.js';

export const ERRORS = ['Errors/s', ({ errors }) => toned(errors > 0 ? 'bad' : 'idle', number(errors)), (row) => row.errors];

// For rows with `rate` and `errors`, and `figures` if they are of requests.
export function figureColumns(page) {
  const small = (index) => ({ figures }) => figures && requestPlots([figures], page.data.requests?.StepSeconds ?? 0, false)[index];
  const time = (heading, key) => [heading, ({ figures }) => figures && latency(figures[key]), ({ figures }) => figures?.[key]];
  return [
    ['Calls/s', ({ rate, open }) => [number(rate), open > 0 && detail(`${open} open`)], (row) => row.rate],
    ['Failing', failing, errorShare],
    time('Median', 'MedianMicros'),
    time('p99', 'P99Micros'),
    ['Requests, 5 min', small(0)],
    ['Latency, 5 min', small(1)],
  ];
}

function failing(row) {
  if (row.errors > 0) return [toned('bad', percent(errorShare(row))), detail(row.reason)];
  return row.isFailing ? toned('bad', 'no running tasks') : toned('idle', '0 %');
}

export function pairTable(page, concerns) {
  const pairs = page.pairs.filter(({ from, to }) => concerns(from) || concerns(to));
  return card('Calls in the last 10 seconds',
    table('pairs', pairs, [
      ['Caller and service', ({ from, to }) => [serviceLink(page, from), ' → ', serviceLink(page, to)], (pair) => pair.key],
      ['Protocol', (pair) => pair.protocol],
      ...figureColumns(page),
    ]),
    !pairs.some((pair) => pair.figures) && note(prose(
      'Give a service the label `shoal.http.ports` with its ports for HTTP or gRPC, to see its requests and their latencies.')));
}

export function plots(page, title, concerns) {
  const all = page.pairs.filter((pair) => pair.figures && concerns(pair)).map((pair) => pair.figures);
  const known = all.filter((one) => one.History?.length > 0);
  return known.length > 0 && card(title,
    html('div', { class: 'plots' }, requestPlots(known, page.data.requests?.StepSeconds ?? 0, true)),
    known.length < all.length && note(`Based on ${known.length} of ${all.length} pairs: the failing and the busiest.`));
}
