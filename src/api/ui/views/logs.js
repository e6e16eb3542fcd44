// Live output of up to three instances side by side.

import { readLines } from '../api.js';
import { html } from '../html.js';
import { shortId, versionLabel } from '../format.js';
import { replaceQuery } from '../router.js';
import { icon } from '../status.js';

// Browsers allow six connections to a server.
const RECONNECT_AFTER_MS = 1000;
const SHOWN = 3, LINES_KEPT = 1000, CHIPS = 30;
const streams = new Map();
let filter = '';

const isRunning = (task) => task.state === 'TASK_RUNNING';

const chosen = ({ route, data }) => {
  const wanted = (route.query.get('tasks') ?? '').split(',').filter(Boolean).slice(-SHOWN);
  if (wanted.length) return wanted;
  // During a deployment, one instance of each version.
  const running = data.tasks.filter(isRunning), first = running.at(-1);
  const second = running.find((task) => task.version !== first?.version) ?? running.find((task) => task !== first);
  const open = [first, second].filter(Boolean).map((task) => task.id);
  return open.length ? open : [data.failed].filter(Boolean);
};

function lineElement(text) {
  const line = document.createElement('div');
  line.textContent = text;
  line.className = /\b(WARN|WARNING|ERROR|FATAL|panic)/i.test(text) ? 'notable' : '';
  line.hidden = !text.toLowerCase().includes(filter);
  return line;
}

/** Adds lines and stays at the end, unless the reader scrolled up. */
function append(pane, lines) {
  const isAtEnd = pane.scrollHeight - pane.scrollTop - pane.clientHeight < 40;
  pane.append(...lines.slice(-LINES_KEPT).map(lineElement));
  while (pane.childElementCount > LINES_KEPT) pane.firstChild.remove();
  if (isAtEnd) pane.scrollTop = pane.scrollHeight;
}

function follow(pane) {
  const stop = new AbortController(), mark = pane.parentElement.querySelector('.end'), path = `/v1/tasks/${pane.dataset.task}/logs?follow=true&tail=200`;
  streams.set(pane, stop);
  pane.replaceChildren();
  readLines(path, (lines) => append(pane, lines), stop.signal).then(() => { mark.textContent = 'ended'; }, (error) => {
    if (stop.signal.aborted) return;
    mark.textContent = error.message;
    // Without a status, the connection was lost.
    if (!error.status) setTimeout(() => { if (!stop.signal.aborted) { mark.textContent = ''; follow(pane); } }, RECONNECT_AFTER_MS);
  });
}

export const logsTab = {
  render(context, app) {
    const { tasks, versions, failed } = context.data, open = chosen(context), ended = failed && !tasks.some((task) => task.id === failed) ? [{ id: failed }] : [];
    if (!open.length) return html`<div class="empty"><h2>No instance is running</h2><p>${app.id} has printed nothing yet.</p></div>`;
    return html`
      <div class="filters logs"><input type="search" data-logs placeholder="Show lines that contain…" aria-label="Filter lines">
        <div class="chips" role="group" aria-label="Instances">${[...tasks.slice(0, CHIPS), ...ended].map((task) => html`<button class="mono" key="${task.id}" data-do="toggleLog" data-task="${task.id}" aria-pressed="${String(open.includes(task.id))}">${shortId(task.id)}${!task.state && ' (failed)'}</button>`)}</div></div>
      <div class="panes">${open.map((id) => {
        const task = tasks.find((it) => it.id === id);
        return html`<section key="${id}"><header>${icon(task && isRunning(task) ? 'healthy' : 'stopped')}<b class="mono">${shortId(id)}</b> ${task && `on ${task.host}, ${versionLabel(versions.find((it) => it.version === task.version))}`} <span class="end soft" keep></span></header>
          <div class="lines" keep tabindex="0" role="log" aria-label="Output of ${shortId(id)}" data-task="${id}"></div></section>`;
      })}</div>`;
  },

  update(root) {
    const panes = new Set(root.querySelectorAll('.lines'));
    for (const [pane, stop] of streams) if (!panes.has(pane)) { stop.abort(); streams.delete(pane); }
    for (const pane of panes) if (!streams.has(pane)) follow(pane);
  },

  input(element) {
    if (!('logs' in element.dataset)) return;
    filter = element.value.toLowerCase();
    for (const line of document.querySelectorAll('.lines > div')) line.hidden = !line.textContent.toLowerCase().includes(filter);
  },

  actions: {
    toggleLog({ task }, _, context) {
      const open = chosen(context), next = open.includes(task) ? open.filter((id) => id !== task) : [...open, task].slice(-SHOWN);
      replaceQuery({ tasks: next.join(',') });
    },
  },

  close() {
    for (const stop of streams.values()) stop.abort();
    streams.clear();
    filter = '';
  },
};
