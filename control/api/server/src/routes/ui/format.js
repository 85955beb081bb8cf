// Numbers, times and labels as people read them. Pure.

export function number(value) {
  return value === 0 || value >= 10 ? value.toFixed(0) : String(Number(value.toPrecision(value < 0.1 ? 1 : 2)));
}

export function percent(share) {
  return share > 0 && share < 0.001 ? '<0.1 %' : `${number(share * 100)} %`;
}

export function latency(micros) {
  if (micros === undefined) return '–';
  return micros < 1e6 ? `${number(micros / 1e3)} ms` : `${number(micros / 1e6)} s`;
}

export function size(bytes) {
  const units = ['B', 'kB', 'MB', 'GB', 'TB', 'PB'];
  let unit = 0;
  let value = bytes;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1000;
    unit += 1;
  }
  return `${unit === 0 ? value.toFixed(0) : number(value)} ${units[unit]}`;
}

export function age(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  for (const [unit, length] of [['day', 86400], ['hour', 3600], ['minute', 60], ['second', 1]]) {
    const count = Math.floor(seconds / length);
    if (count > 0) return counted(count, unit);
  }
  return 'less than a second';
}

export const counted = (count, word) => `${count} ${word}${count === 1 ? '' : 's'}`;
export const fromNow = (ms, now) => (ms > now ? `in ${age(ms - now)}` : `${age(now - ms)} ago`);
export const utc = (ms) => `${new Date(ms).toISOString().slice(0, 16).replace('T', ' ')} UTC`;

// Screens are shared and photographed, so what may open a door is not written on them.
const SECRET_KEY = /users|pass(?!host|through)|secret|token|key|credential|auth$|authorization|header|webhook|dsn/i;
const SECRET_MATCHER = /((?:Headers?|Query)(?:Regexp)?\()(?:`[^`]*`|"[^"]*"|[^)`"])*/gi;
const HIDDEN = '(hidden)';

export function concealed(value, key = '') {
  if (SECRET_KEY.test(key)) return HIDDEN;
  return value.replace(SECRET_MATCHER, '$1hidden').replace(/\/\/[^/@\s]+@/g, `//${HIDDEN}@`);
}
