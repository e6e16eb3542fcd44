// What needs attention. The list is that of /v1/status; this only words and orders it.

import { capitalize, formatAgo } from './format.js';
import { html } from './html.js';
import { linkTo } from './router.js';
import { icon } from './status.js';

/**
 * @typedef {{ code: string, message: string, cause?: string, since?: string, app?: string, agent?: string, machine?: string, agentId?: string,
 *   master?: string, job?: string, datacenter?: string }} Problem
 */

/** @type {Record<string, [shape: string, title: string]>} The most urgent first. Any other code is a warning. */
const LOOKS = {
  brake_on: ['warning', 'has its brake on'],
  app_failing: ['unhealthy', 'keeps crashing'],
  upgrade_errors: ['unhealthy', 'fails more requests since its upgrade'],
  app_errors: ['unhealthy', 'fails many requests'],
  app_unhealthy: ['unhealthy', 'fails its health check'],
  master_unreachable: ['unreachable', 'is unreachable'],
  master_lagging: ['unhealthy', 'stays behind'],
  master_disk_full: ['unhealthy', 'has a full disk'],
  disk_filling: ['warning', 'is running out of disk'],
  agent_unavailable: ['unreachable', 'is not connected'],
  datacenter_unreachable: ['unreachable', 'is unreachable'],
  agent_failing_starts: ['unhealthy', 'fails to start tasks'],
  app_out_of_memory: ['unhealthy', 'ran out of memory'],
  job_failing: ['unhealthy', 'has failed'],
  app_pending: ['pending', 'has pending instances'],
  upgrade_rolled_back: ['warning', 'could not be upgraded'],
  upgrade_paused: ['warning', 'has a paused upgrade'],
  upgrade_cancelled: ['warning', 'has an unfinished upgrade'],
  udp_port_unreachable: ['warning', 'gets no UDP from other hosts'],
  app_on_one_host: ['warning', 'runs on one host only'],
};
const ORDER = Object.keys(LOOKS);

/** @param {Problem} problem */
const rankOf = ({ code }) => (code in LOOKS ? ORDER.indexOf(code) : ORDER.length);

/** @param {Problem} problem */
function textOf({ cause, message }) {
  const text = cause ?? message;
  return /^(is|has) /.test(text) ? `It ${text}` : capitalize(text);
}

/** @param {Problem} problem */
function linkOf({ code, app, agent, agentId, job }) {
  if (app) return linkTo('apps', app);
  if (job) return linkTo('jobs', job);
  return agent ? linkTo('agents', agentId) : code === 'brake_on' ? linkTo('events', '', { kind: 'cluster' }) : linkTo('cluster');
}

/** @param {Problem} problem */
function row(problem) {
  const { code, app, agent, machine, master, job, datacenter, since } = problem, [shape, title] = LOOKS[code] ?? ['warning', 'needs attention'];
  return html`<li><a href="${linkOf(problem)}" data-row data-app="${app}">${icon(shape)}<div><b>${app ?? machine ?? agent ?? master ?? job ?? datacenter ?? 'The cluster'}</b> ${title}<p>${textOf(problem)}</p></div>
    <span>${since && formatAgo(since)}</span></a></li>`;
}

/**
 * @param {Problem[]} problems
 * @param {number} max
 */
export const problemRows = (problems, max) => [...problems].sort((a, b) => rankOf(a) - rankOf(b)).slice(0, max).map(row);

/**
 * For the page of its subject.
 * @param {Problem} problem
 */
export function problemNote(problem) {
  const [shape] = LOOKS[problem.code] ?? ['warning'];
  return html`<p class="note ${shape === 'unhealthy' && 'problem'}">${icon(shape)}${textOf(problem).replace(/\.?$/, '.')}</p>`;
}
