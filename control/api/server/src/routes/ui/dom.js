// The only place that makes elements. A string always becomes a text node, so no text is taken for HTML.

const SVG = document.querySelector('svg').namespaceURI;
const isGiven = (value) => value !== undefined && value !== null && value !== false && value !== '';

function filled(made, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) if (isGiven(value)) made.setAttribute(name, value);
  made.append(...children.flat(Infinity).filter(isGiven));
  return made;
}

export const $ = (id) => document.getElementById(id);
export const html = (tag, attributes = {}, ...children) => filled(document.createElement(tag), attributes, children);
export const svg = (tag, attributes = {}, ...children) => filled(document.createElementNS(SVG, tag), attributes, children);

// Gives an element this content by changing only what differs, so that focus, selection and scrolling stay.
export function show(place, ...content) {
  patchChildren(place, html('div', {}, content));
}

// Children are matched by `id` or `data-key`, and the others in their order.
function patchChildren(place, wanted) {
  const [present, next] = [keyed(place), keyed(wanted)];
  for (const [key, node] of present) if (!next.has(key)) node.remove();
  let at = place.firstChild;
  for (const [key, fresh] of next) {
    const node = present.get(key) ?? fresh;
    if (node === at) at = at.nextSibling;
    else place.insertBefore(node, at);
    if (!node.isEqualNode(fresh)) patch(node, fresh);
  }
}

function keyed(parent) {
  const counts = new Map();
  return new Map([...parent.childNodes].map((node) => {
    const key = `${node.nodeName} ${node.id || node.dataset?.key}`;
    counts.set(key, (counts.get(key) ?? 0) + 1);
    return [`${key} ${counts.get(key)}`, node];
  }));
}

function patch(node, fresh) {
  if (node.nodeType === Node.TEXT_NODE) {
    node.data = fresh.data;
    return;
  }
  for (const name of node.getAttributeNames()) if (!fresh.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  patchChildren(node, fresh);
}
