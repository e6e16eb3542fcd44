// Escaping templates and a small keyed DOM update.
//
//   render(element, html`<p>${anything}</p>`)
//
// Values are escaped unless they are themselves html`...`. `render` changes only what differs, so focus,
// selection, scroll positions and running transitions survive live updates.
//   key="..."   identifies an element among those with the same parent
//   css="..."   becomes inline style through the CSSOM, which a strict Content-Security-Policy allows
//   keep        leaves the children alone after creation (canvas, log output)

const ESCAPES = { '&': '&amp;', '<': '&lt;', '>': '&gt;', '"': '&quot;', "'": '&#39;' };

class Markup {
  constructor(text) { this.text = text; }
  toString() { return this.text; }
}

const toText = (value) => {
  if (value instanceof Markup) return value.text;
  if (Array.isArray(value)) return value.map(toText).join('');
  if (value === null || value === undefined || value === false || value === true) return '';
  return String(value).replace(/[&<>"']/g, (character) => ESCAPES[character]);
};

export const html = (parts, ...values) =>
  new Markup(parts.reduce((text, part, at) => text + toText(values[at - 1]) + part));

const rendered = new WeakMap();

/** Makes the children of `root` equal to `markup`. */
export function render(root, markup) {
  const text = toText(markup);
  if (rendered.get(root) === text) return;
  rendered.set(root, text);
  const template = document.createElement('template');
  template.innerHTML = text;
  updateChildren(root, template.content);
}

const keyOf = (node) => (node.nodeType === 1 ? node.getAttribute('key') || node.id : '') || '';
const isSameKind = (a, b) => a.nodeName === b.nodeName && keyOf(a) === keyOf(b);

function updateChildren(parent, wanted) {
  const keyed = new Map();
  for (const node of parent.childNodes) if (keyOf(node)) keyed.set(keyOf(node), node);
  let current = parent.firstChild;
  for (const next of [...wanted.childNodes]) {
    const match = keyOf(next) ? keyed.get(keyOf(next)) : current;
    if (match && isSameKind(match, next)) {
      if (match === current) current = current.nextSibling;
      else parent.insertBefore(match, current);
      updateNode(match, next);
    } else {
      applyStyles(next);
      parent.insertBefore(next, current);
    }
  }
  while (current) {
    const next = current.nextSibling;
    current.remove();
    current = next;
  }
}

function updateNode(node, next) {
  if (node.nodeType !== 1) {
    if (node.data !== next.data) node.data = next.data;
    return;
  }
  for (const { name, value } of next.attributes) {
    if (node.getAttribute(name) === value) continue;
    node.setAttribute(name, value);
    if (name === 'css') node.style.cssText = value;
    if (name === 'value' && node !== document.activeElement) node.value = value;
  }
  // What the reader opened stays open.
  const isToggle = node.nodeName === 'DETAILS' || node.nodeName === 'DIALOG';
  for (const { name } of [...node.attributes]) {
    if (!next.hasAttribute(name) && name !== 'style' && !(isToggle && name === 'open')) node.removeAttribute(name);
  }
  if (!node.hasAttribute('keep')) updateChildren(node, next);
}

function applyStyles(node) {
  if (node.nodeType !== 1) return;
  for (const element of [node, ...node.querySelectorAll('[css]')]) {
    if (element.hasAttribute('css')) element.style.cssText = element.getAttribute('css');
  }
}
