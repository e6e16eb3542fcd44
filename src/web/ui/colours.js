// The output of tasks as a terminal shows it: colour codes become styles, and other control characters become visible.

import { html } from './html.js';

/** @typedef {{ text: string, style: string }} Part */

const ESCAPE = String.fromCodePoint(0x1b);
/** Also those sequences that move the cursor, which are dropped. */
const SEQUENCE = new RegExp(`${ESCAPE}\\[([0-?]*)[ -/]*([@-~])`, 'g');
/** Controls other than tab and newline, and changes of direction. */
const INVISIBLE = /[^\P{Cc}\t\n]|[\u202a-\u202e\u2066-\u2069]/gu;
const COLOURS = ['', 'red', 'green', 'yellow', 'blue', 'magenta', 'cyan', ''];

/** @param {string} text */
const visible = (text) => text.replace(/\r(?=\n|$)/g, '').replace(INVISIBLE, (it) => `\\u${it.charCodeAt(0).toString(16).padStart(4, '0')}`);

/**
 * Splits a text where its style changes. Backgrounds, and colours beyond the first 16, are not shown.
 * @param {string} text
 * @returns {Part[]}
 */
export function styledParts(text) {
  /** @type {Part[]} */
  const parts = [];
  let colour = '', isBold = false, start = 0;
  const add = (/** @type {number} */ end) => {
    if (end > start) parts.push({ text: visible(text.slice(start, end)), style: `${colour && `ansi-${colour}`}${isBold ? ' ansi-bold' : ''}`.trim() });
  };
  for (const found of text.matchAll(SEQUENCE)) {
    add(found.index);
    start = found.index + found[0].length;
    const codes = found[2] === 'm' ? found[1].split(';').map(Number) : [];
    for (let code = codes.shift(); code !== undefined; code = codes.shift()) {
      if (code === 38 || code === 48) codes.splice(0, codes[0] === 5 ? 2 : 4);
      if (code === 0 || code === 38 || code === 39) colour = '';
      if (code === 0 || code === 1 || code === 22) isBold = code === 1;
      if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97)) colour = COLOURS[code % 10];
    }
  }
  add(text.length);
  return parts;
}

/** @param {string[]} lines */
export const styledLines = (lines) => styledParts(lines.join('\n')).map(({ text, style }) => (style ? html`<span class="${style}">${text}</span>` : text));
