// Graphs of up to a week, with releases and deployments marked.

import { get } from './api.js';
import { queryButton } from './controls.js';
import { formatMemory, formatMillis, formatNumber, formatDayAndTime } from './format.js';
import { html } from './html.js';

/**
 * @typedef {'requestsPerSecond' | 'errorsPerSecond' | 'abandonedPerSecond' | 'p50Millis' | 'p99Millis' | 'cpus' | 'throttled' | 'mem'} Measure
 * @typedef {{ time: string } & Record<Measure, number | null>} Point
 * @typedef {{ id?: string, time: string, app: string, kind: string, status: string }} Mark
 * @typedef {{ from: string, to: string, stepSeconds: number, points: Point[], deployments: Mark[], releases?: import('./views/releases.js').Release[] }} History
 * @typedef {{ title: string, kind?: string, min: number, format: (value: number) => string, lines: [Measure, string][] }} Graph
 * @typedef {import('./router.js').Context<{ history?: History, historyError?: string, historyAt?: number, historyPath?: string, pointer?: number }>} Context
 */

const LOAD_EVERY_MS = 5000;
/** Measurements that are more steps apart are not joined. */
const GAP_STEPS = 2;
/** @type {Record<string, [minutes: number, label: string]>} */
const RANGES = { recent: [10, '10 min'], '': [60, '1 hour'], day: [1440, '1 day'], week: [10_080, '1 week'] };
const MARKS_LISTED = 5;
/** @type {Record<string, string>} */
const KINDS = { create: 'Created', upgrade: 'Upgrade', rollback: 'Rollback', scale: 'Scaled', delete: 'Deleted' };

/** @param {number} rate */
const formatRate = (rate) => formatNumber(rate, rate < 10 ? 1 : 0);

/** @type {Record<string, Graph>} `min` is the lowest top of the axis, so that noise stays flat. */
const GRAPHS = {
  requests: { title: 'Requests per second', min: 1, format: formatRate, lines: [['requestsPerSecond', '']] },
  errors: { title: 'Errors per second', kind: 'errors', min: 1, format: formatRate, lines: [['errorsPerSecond', 'failed'], ['abandonedPerSecond', 'abandoned']] },
  time: { title: 'Response time', min: 2, format: formatMillis, lines: [['p50Millis', 'median'], ['p99Millis', '99%']] },
  cpus: { title: 'CPUs', min: 0.1, format: (cpus) => formatNumber(cpus, 2), lines: [['cpus', 'used'], ['throttled', 'throttled']] },
  mem: { title: 'Memory', min: 16, format: formatMemory, lines: [['mem', '']] },
};

/** @param {string} [app] Absent for the sum of all apps. */
export const historyPath = (app, kind = 'app') => `/v1/usage/history${app ? `?${kind}=${encodeURIComponent(app)}` : ''}`;

/**
 * Never fails: a page is of use without its graphs.
 * @param {Context} context
 * @param {string} [app]
 */
export async function loadHistory({ data, route }, app, kind = 'app') {
  const range = route.query.get('range') ?? '', isLong = RANGES[range]?.[0] > 60, path = `${historyPath(app, kind)}${isLong ? `${app ? '&' : '?'}range=${range}` : ''}`;
  if (path === data.historyPath && Date.now() - (data.historyAt ?? 0) < LOAD_EVERY_MS * (isLong ? 6 : 1)) return;
  Object.assign(data, { historyAt: Date.now(), historyPath: path });
  await get(path).then((history) => path === data.historyPath && Object.assign(data, { history, historyError: '' }), (error) => { data.historyError = error.message; });
}

/**
 * The part of a history that is shown, and where a time is in it, in percent.
 * @param {History} history
 * @param {number} minutes
 */
function windowOf({ to, stepSeconds, points, deployments, releases = [] }, minutes) {
  const marks = [...deployments.filter(({ id }) => !releases.some((it) => it.deploymentId === id)),
    ...releases.map((it) => ({ time: it.at, app: it.project, kind: `Release ${it.number}`, status: ['failed', 'cancelled'].includes(it.result) ? it.result : 'succeeded' }))];
  const end = Date.parse(to), start = end - minutes * 60_000;
  /** @param {{ time: string }} item */
  const x = ({ time }) => ((Date.parse(time) - start) / (end - start)) * 100;
  return { start, end, x, gap: ((GAP_STEPS * stepSeconds + 1) / (minutes * 60)) * 100, points: points.filter((it) => x(it) >= 0), marks: marks.filter((it) => x(it) >= 0) };
}

/** @typedef {ReturnType<typeof windowOf>} Window */

/**
 * The next round number, whose half is round, too.
 * @param {Graph} graph
 * @param {Window} shown
 */
function topOf({ min, lines }, { points }) {
  const max = Math.max(min, ...lines.flatMap(([measure]) => points.map((point) => point[measure] ?? 0)));
  const unit = 10 ** Math.floor(Math.log10(max));
  return lines[0][0] === 'mem' ? 2 ** Math.ceil(Math.log2(max)) : unit * ([1, 2, 4, 6, 8].find((it) => it * unit >= max) ?? 10);
}

/**
 * @param {Measure} measure
 * @param {number} top
 * @param {Window} shown
 */
function pathOf(measure, top, { points, x, gap }) {
  const known = points.filter((point) => point[measure] !== null);
  // "h0" makes a dot of a point without neighbours.
  return known.map((point, at) => {
    const place = `${x(point).toFixed(2)} ${(100 - (Number(point[measure]) / top) * 100).toFixed(1)}`;
    return at && x(point) - x(known[at - 1]) <= gap ? `L${place}` : `M${place}h0`;
  }).join('');
}

/** @param {Mark} mark */
const hasFailed = ({ status }) => status === 'failed';

/**
 * @param {Graph} graph
 * @param {Window} shown
 */
function plot(graph, shown) {
  const top = topOf(graph, shown), isCalm = graph.kind === 'errors' && !shown.points.some((point) => point.errorsPerSecond || point.abandonedPerSecond);
  return html`${shown.marks.map((mark) => html`<path class="mark ${hasFailed(mark) && 'failed'}" d="M${shown.x(mark).toFixed(2)} 0v100"/>`)}
    ${graph.lines.map(([measure], at) => html`<path class="series ${at ? 'second' : isCalm ? 'none' : graph.kind}" d="${pathOf(measure, top, shown)}"/>`).reverse()}`;
}

/**
 * A small graph of the last minutes without axes and marks, below a number.
 * @param {string} name
 * @param {History | undefined} history
 */
export function sparkline(name, history) {
  const minutes = Math.min(RANGES.recent[0], Math.max(1, (((history?.points.length ?? 0) + 1) * (history?.stepSeconds ?? 0)) / 60));
  return html`<svg class="plot trend" viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
    ${history && plot({ ...GRAPHS[name], lines: GRAPHS[name].lines.slice(0, 1) }, { ...windowOf(history, minutes), marks: [] })}</svg>`;
}

/**
 * @param {string} name
 * @param {Window} shown
 * @param {Point | undefined} point Whose values are shown.
 * @param {boolean} isPointedAt
 */
function figure(name, shown, point, isPointedAt) {
  const graph = GRAPHS[name], top = topOf(graph, shown);
  const values = graph.lines.map(([measure, label], at) => {
    const value = point?.[measure] ?? null;
    return html`<span>${label && html`<i class="${at ? 'second' : ''}"></i>${label} `}<b class="${graph.kind === 'errors' && Boolean(value) && 'problem'}">${value === null ? '–' : graph.format(value)}</b></span>`;
  });
  return html`<figure key="${name}"><figcaption><h3>${graph.title}</h3>${values}</figcaption>
    <div class="y" aria-hidden="true">${[top, top / 2, 0].map((value) => html`<span>${value ? graph.format(value) : 0}</span>`)}</div>
    <svg class="plot" viewBox="0 0 100 100" preserveAspectRatio="none" role="img" aria-label="${graph.title}, at most ${graph.format(top)}">
      <path class="grid" d="M0 0h100M0 50h100M0 100h100"/>${plot(graph, shown)}${isPointedAt && point && html`<path class="pointer" d="M${shown.x(point).toFixed(2)} 0v100"/>`}</svg>
    <div class="x" aria-hidden="true">${[shown.start, (shown.start + shown.end) / 2, shown.end].map((time) => html`<span>${formatDayAndTime(time).slice(0, -3)}</span>`)}</div></figure>`;
}

/** @param {Mark} mark */
const markItem = (mark) => html`<li><time>${formatDayAndTime(mark.time)}</time><p class="${hasFailed(mark) && 'problem'}">${KINDS[mark.kind] ?? mark.kind}: ${mark.app}${mark.status !== 'succeeded' && `, ${mark.status}`}</p></li>`;

/**
 * All graphs, with the values at the pointer or the latest ones.
 * @param {Context} context
 * @param {string} title
 */
export function graphs({ data: { history, historyError, pointer }, route }, title) {
  if (!history) return historyError ? html`<p class="problem" role="alert">No graphs: ${historyError}</p>` : html`<p class="loading">Loading…</p>`;
  const range = route.query.get('range') ?? '', at = pointer ?? 100, age = (Date.parse(history.to) - Date.parse(history.points[0]?.time ?? history.to)) / 60_000;
  const minutes = RANGES[range]?.[0] ?? 60, shown = windowOf(history, Math.min(minutes, 60 + age));
  const distance = (/** @type {Point} */ it) => Math.abs(shown.x(it) - at);
  const point = shown.points.filter((it) => distance(it) <= Math.max(1, 2 * shown.gap)).sort((a, b) => distance(a) - distance(b))[0];
  const marks = [...shown.marks].sort((a, b) => Math.abs(shown.x(a) - at) - Math.abs(shown.x(b) - at)).slice(0, MARKS_LISTED).sort((a, b) => shown.x(b) - shown.x(a));
  return html`<section class="graphs" key="graphs"><header><h2>${title}</h2>
      <p class="soft">${point ? `Values at ${formatDayAndTime(point.time)}` : history.points.length ? 'No measurement at this time' : 'No measurements yet'}${minutes <= 60 && age < minutes - 2 && '. For earlier times, see 1 day.'}</p>
      <div class="choice" role="group" aria-label="Range">${Object.entries(RANGES).map(([id, [, label]]) => queryButton('range', id, label, id === range))}</div></header>
    <div>${Object.keys(GRAPHS).map((name) => figure(name, shown, point, pointer !== undefined))}
      <section><h3>Deployments <span class="soft">are dashed lines</span></h3><ul class="recent">${marks.map(markItem)}${!marks.length && html`<li>None in this time.</li>`}</ul></section></div></section>`;
}

/**
 * Lets the pointer choose the time of all graphs.
 * @param {HTMLElement} root
 * @param {Context} context
 */
export function followPointer(root, { data, refresh }) {
  for (const svg of /** @type {NodeListOf<SVGElement>} */ (root.querySelectorAll('.graphs .plot'))) {
    svg.onpointermove = svg.onpointerdown = ({ clientX }) => {
      const { left, width } = svg.getBoundingClientRect();
      data.pointer = ((clientX - left) / width) * 100;
      refresh();
    };
    svg.onpointerleave = () => { data.pointer = undefined; refresh(); };
  }
}
