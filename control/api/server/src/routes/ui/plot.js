// Plots of the last five minutes, from zero up, each with its scale.
import { html, svg } from './dom.js';
import { latency, number } from './format.js';
import { sum } from './lists.js';
import { PLOTTED } from './rates.js';

// The next round number whose half is round, too.
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 4, 6, 8, 10].find((factor) => factor * power >= value);
}

// A series has a `name`, a `tone`, and `points` as `[age in ms, value]`. A missing value leaves a gap.
// `write` labels the scale, which reaches at least to `least`. Without a `title` the plot fits into a row.
export function plot(series, write, { title, least = 1 } = {}) {
  const top = ceiling(Math.max(least, ...series.flatMap(({ points }) => points.map(([, value]) => value ?? 0))));
  const paths = series.map(({ tone, points }) => svg('path', {
    class: tone,
    d: points.map(([age, value], index) => {
      if (value === undefined) return '';
      const [x, y] = [Math.max(0, 1 - age / PLOTTED), 1 - value / top].map((share) => (share * 100).toFixed(1));
      return `${points[index - 1]?.[1] === undefined ? 'M' : 'L'}${x} ${y}h0`;
    }).join(''),
  }));
  const labels = (kind, texts) => html('div', { class: kind }, texts.map((text) => html('span', {}, text)));
  return html('figure', { class: title ? 'plot' : 'plot small' },
    title && html('figcaption', {}, title, series.map(({ name, tone }) => html('span', { class: `key ${tone}` }, name))),
    labels('scale', title ? [write(top), write(top / 2), '0'] : [write(top), '0']),
    svg('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': `From 0 to ${write(top)}` },
      svg('path', { class: 'grid', d: title ? 'M0 0H100M0 50H100M0 100H100' : 'M0 0H100M0 100H100' }), paths),
    title && labels('times', ['−5 min', '−4', '−3', '−2', '−1', 'now']));
}

// The rates and the latencies of some pairs or tasks together, as two plots. All histories end now.
export function requestPlots(all, stepSeconds, isLarge) {
  const length = Math.max(0, ...all.map(({ History = [] }) => History.length));
  if (length === 0) return [];
  const series = (name, tone, join) => ({
    name,
    tone,
    points: Array.from({ length }, (_, back) => [back * stepSeconds * 1000, join(all.map((one) => one.History?.at(-1 - back) ?? {}))]),
  });
  const total = (key) => (points) => sum(points, (point) => point[key]);
  const longest = (key) => (points) => Math.max(...points.map((point) => point[key] ?? 0)) || undefined;
  const failed = series('failed', 'bad', total('ErrorRate'));
  const rates = [series('all', 'calm', total('Rate')), ...failed.points.some(([, value]) => value > 0) ? [failed] : []];
  const times = [series('median', 'calm', longest('MedianMicros')), series('p99', 'second', longest('P99Micros'))];
  return [
    plot(rates, (value) => `${number(value)}/s`, { title: isLarge && 'Requests' }),
    plot(times, latency, { title: isLarge && (all.length > 1 ? 'Latency of the slowest pair' : 'Latency'), least: 1000 }),
  ];
}
