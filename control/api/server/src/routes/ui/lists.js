// Sums, groups and the order of names.

export const byName = new Intl.Collator('en', { numeric: true }).compare;
export const sum = (list, read) => list.reduce((all, one) => all + (read(one) ?? 0), 0);
export const unique = (list) => [...new Set(list)];

export function entry(map, key, make) {
  if (!map.has(key)) map.set(key, make());
  return map.get(key);
}

export function grouped(list, keyOf) {
  const groups = new Map();
  for (const one of list) entry(groups, keyOf(one), () => []).push(one);
  return groups;
}
