// Dialogs and short messages. Every change goes through `confirmAction`, which shows what will happen and the same
// change as a command.

import { request, toCurl } from './api.js';
import { commandLine } from './controls.js';
import { html, render } from './html.js';
import { datacenter } from './session.js';
import { icon, INSTANCE_STATES, nameOfState } from './status.js';

const dialog = document.getElementById('dialog');

export function showDialog(markup, kind = '') {
  dialog.className = kind;
  render(dialog, markup);
  if (!dialog.open) dialog.showModal();
}
// A click beside a form must not lose what was typed.
dialog.addEventListener('click', (event) => { if (event.target === dialog && !dialog.querySelector('.field')) dialog.close(); });
// The next dialog must not inherit what this one does on submit.
dialog.addEventListener('close', () => { dialog.oninput = dialog.onchange = dialog.onsubmit = dialog.onkeydown = dialog.onclick = null; });

export const describeError = (error) => [error.message, ...(error.details ?? []).map((it) => `${it.path} ${it.errors.join(', ')}`)].join('. ');

let toastTimer;
export function showToast(text, isError = false) {
  const toast = document.getElementById('toast');
  toast.textContent = text;
  toast.className = isError ? 'shown danger' : 'shown';
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => toast.classList.remove('shown'), 4000);
}

/**
 * @typedef {Record<string, string>} Values
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {string} [value]
 * @property {string} [type] Of an input, or "lines".
 * @property {Values} [options] Labels by value, for a choice.
 * @property {string} [hint]
 * @property {string} [path] JSON path of its errors.
 * @property {boolean} [isRequired]
 * @property {boolean} [isHalf] Shares its row with another field.
 * @property {(values: Values) => boolean} [isShown]
 */

function fieldView({ name, label, type = 'text', options, hint, isRequired, isHalf }, value, errors) {
  const state = html`id="dialog-${name}" name="${name}" aria-describedby="dialog-${name}-hint" autofocus ${isRequired && 'required'} ${errors && html`aria-invalid="true"`}`;
  // HTML drops a line break at the start of a textarea.
  const control = options ? html`<select ${state}>${Object.entries(options).map(([id, text]) => html`<option value="${id}" ${id === value && 'selected'}>${text}</option>`)}</select>`
    : type === 'lines' ? html`<textarea class="mono" rows="8" spellcheck="false" ${state}>\n${value}</textarea>`
      : html`<input type="${type}" min="0" step="any" value="${value}" autocomplete="off" spellcheck="false" ${state}>`;
  return html`<div class="field ${!isHalf && 'long'}" key="${name}"><label for="dialog-${name}">${label}</label>${control}
    ${(errors || hint) && html`<p id="dialog-${name}-hint" ${errors && html`class="problem" role="alert"`}>${errors ? `${/^[A-Z]/.test(errors[0]) ? '' : `${label} `}${errors.join(', ')}` : hint}</p>`}</div>`;
}

let opened = 0;

/**
 * Asks before a change. Afterwards, the window gets the event "changed".
 * @param {object} action
 * @param {string} action.title
 * @param {string} [action.text]
 * @param {string} action.label Of the button, such as "Scale".
 * @param {boolean} [action.isDangerous]
 * @param {string | ((values: Values) => void)} action.done A message, or what to do next.
 * @param {Field[]} [action.fields]
 * @param {(values: Values) => { method: string, path: string, body?: object | string, cli?: string }} action.toRequest
 * @param {(values: Values) => unknown} [action.preview] Markup of what will happen; may be a promise.
 * @param {{ kind: string, message: string }[]} [action.hazards] Those of a request that was refused before the dialog opened.
 * @param {string} [action.conflict] The error if the response is `false`, as after a conditional change of a key.
 */
export function confirmAction({ title, text, label, isDangerous = false, done, fields = [], toRequest, preview, conflict, hazards: known = [] }) {
  const values = Object.fromEntries(fields.map((field) => [field.name, field.value])), key = opened += 1;
  let outlook = preview && 'Checking what would happen…', problem = '', details = [], asked = 0, isSending = false, isForced = false, hazards = known;
  // A change of an app that is being deployed needs `force`, and one with hazards accepts those that the dialog shows.
  const toSend = () => {
    const { path, cli, ...others } = toRequest(values), kinds = [...new Set(hazards.map((it) => it.kind))].join(',');
    const query = [isForced && 'force=true', kinds && `accept=${kinds}`].filter(Boolean).join('&');
    return { ...others, path: query ? `${path}${path.includes('?') ? '&' : '?'}${query}` : path, cli: cli && `${cli}${isForced ? ' --force' : ''}${kinds && ' --yes'}` };
  };
  const shownFields = () => fields.filter((field) => field.isShown?.(values) ?? true);

  const show = () => {
    const { method, path, body, cli } = toSend();
    // A new key for each dialog: typed text would outlive it.
    showDialog(html`<form method="dialog" key="${key}">
      <h2 id="dialog-title" class="breaks">${title}${datacenter && html` <span class="soft">in ${datacenter}</span>`}</h2>
      ${text && html`<p>${text}</p>`}
      ${fields.length > 0 && html`<div class="inputs">${shownFields().map((field) => fieldView(field, values[field.name], details.find((it) => it.path === field.path)?.errors))}</div>`}
      ${outlook && html`<div class="outlook" key="outlook" aria-live="polite">${outlook}</div>`}
      ${problem && html`<p class="problem" key="problem" role="alert">${problem}</p>`}
      ${hazards.length > 0 && html`<div class="problem" key="hazards" role="alert"><p><b>Nothing was changed yet.</b></p><ul>${hazards.map((it) => html`<li>${it.message}.</li>`)}</ul></div>`}
      <details class="commands" key="commands" ${fields.length < 2 && 'open'}><summary>The same from a terminal</summary>${cli && commandLine(cli)}${commandLine(toCurl(method, path, body))}</details>
      <footer key="buttons"><button type="button" data-do="close">Cancel</button>
        <button type="submit" class="${isDangerous || hazards.length ? 'danger' : 'primary'}" ${!fields.length && html`autofocus`}>${hazards.length ? `${label} anyway` : isForced ? 'Replace the running deployment' : label}</button></footer>
    </form>`);
  };
  const look = async () => {
    const turn = asked += 1;
    try {
      const answer = preview && await preview(values);
      if (turn === asked) outlook = answer;
    } catch (error) { outlook = html`<p class="problem">${error.message}</p>`; }
    if (dialog.open && key === opened && turn === asked) show();
  };

  show();
  look();
  dialog.oninput = dialog.onchange = ({ target: { name, value } }) => {
    if (values[name] === value) return;
    values[name] = value;
    hazards = [];
    details = details.filter((it) => it.path !== fields.find((field) => field.name === name).path);
    show();
    look();
  };
  dialog.onsubmit = async (event) => {
    event.preventDefault();
    if (isSending) return;
    isSending = true;
    const { method, path, body } = toSend();
    try {
      if (await request(method, path, body) === false) throw new Error(conflict);
      dialog.close();
      if (typeof done === 'function') done(values); else showToast(done);
    } catch (error) {
      const isHazard = error.hazards?.length > 0;
      hazards = isHazard || error.isLocked ? [...hazards, ...error.hazards] : [];
      if (!isHazard) isForced = error.isLocked && !isForced;
      details = error.details ?? [];
      const others = details.filter((it) => !shownFields().some((field) => field.path === it.path));
      problem = isHazard ? '' : isForced ? 'A deployment of this app is running. You can wait for it, or replace it.' : details.length && !others.length ? '' : describeError({ message: error.message, details: others });
      show();
    }
    isSending = false;
    dispatchEvent(new Event('changed'));
  };
}

export const showLinks = (title, links) => showDialog(html`<form method="dialog"><h2 id="dialog-title">${title}</h2>
  <ul class="links">${links.map(([shape, label, address]) => html`<li><a href="${address}" data-do="close">${icon(shape)}${label}</a></li>`)}</ul></form>`);

export const showApiCalls = (calls) => showDialog(html`<form method="dialog">
  <h2 id="dialog-title">API calls for this page</h2>
  <p>These requests return what this page shows. Use them in scripts.</p>
  ${calls.map((path) => commandLine(toCurl('GET', path)))}
  <footer><a class="button" href="#/api" data-do="close">All requests</a><button autofocus>Close</button></footer></form>`);

export const showHelp = (sections) => showDialog(html`<form method="dialog">
  <h2 id="dialog-title">Keyboard shortcuts</h2>
  <dl class="keys">
    <dt><kbd>/</kbd></dt><dd>Search apps, agents and pages</dd>
    <dt><kbd>j</kbd> <kbd>k</kbd></dt><dd>Next and previous row</dd>
    <dt><kbd>Enter</kbd></dt><dd>Open the row</dd>
    ${sections.map(([, label, key]) => html`<dt><kbd>g</kbd> <kbd>${key}</kbd></dt><dd>Go to ${label}</dd>`)}
    <dt><kbd>Esc</kbd></dt><dd>Close a dialog</dd>
  </dl>
  <h2>States of an instance</h2>
  <dl class="keys">${Object.entries(INSTANCE_STATES).map(([state, meaning]) => html`<dt>${icon(state)}</dt><dd><b>${nameOfState(state)}</b> ${meaning}</dd>`)}</dl>
  <footer><button autofocus>Close</button></footer></form>`);
