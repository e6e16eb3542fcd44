// What state an app or agent is in, in words, and how states look.

import { html } from './html.js';
import { formatPercent, groupOf, nameOf } from './format.js';

/** In the order in which health bars show them. Every state has a colour, a shape and a word. */
export const INSTANCE_STATES = {
  healthy: 'runs and passes its health check',
  not_listening: 'runs without a health check, and its port is closed. That is normal for a worker',
  starting: 'starts, or has not answered its health check yet',
  unhealthy: 'fails its health check, or keeps crashing',
  unreachable: 'its agent does not answer; it may still run',
  pending: 'waits for an agent with enough room',
  stopping: 'finishes its open requests and stops',
  finished: 'has done its work, such as a migration, and is not replaced',
};

/** By urgency. The shape is one of those in index.html. */
export const APP_STATES = {
  failing: { label: 'Failing', shape: 'unhealthy', rank: 0 },
  failed: { label: 'Failed', shape: 'unhealthy', rank: 0 },
  unhealthy: { label: 'Unhealthy', shape: 'unhealthy', rank: 1 },
  errors: { label: 'Requests fail', shape: 'unhealthy', rank: 1 },
  pending: { label: 'Pending', shape: 'pending', rank: 2 },
  unreachable: { label: 'Partly unreachable', shape: 'unreachable', rank: 3 },
  differs: { label: 'Differs from the restored state', shape: 'warning', rank: 3 },
  deploying: { label: 'Deploying', shape: 'starting', rank: 4 },
  starting: { label: 'Starting', shape: 'starting', rank: 5 },
  not_listening: { label: 'Not listening', shape: 'not_listening', rank: 6 },
  healthy: { label: 'Healthy', shape: 'healthy', rank: 6 },
  finished: { label: 'Finished', shape: 'finished', rank: 8 },
  stopped: { label: 'Stopped', shape: 'stopped', rank: 7 },
  unknown: { label: 'Unknown', shape: 'stopped', rank: 9 },
};

export const nameOfState = (state) => state.replace('_', ' ');

export const icon = (shape, label = '') =>
  html`<svg class="icon ${shape}" ${label ? html`role="img" aria-label="${label}"` : html`aria-hidden="true"`}><use href="#${shape}"/></svg>`;

/** The states for the `problem` and the `status` of /v1/apps that have another name here. */
const STATE_OF = { app_unhealthy: 'unhealthy', app_pending: 'pending', app_unreachable: 'unreachable', app_starting: 'starting', pending: 'starting', running: 'healthy' };

/** Adds `counts`, `state` and `name` to an app of /v2/apps, its running deployment, and the latest one if that has failed. `summary` is from /v1/apps. */
export function summarizeApp(app, { placed, queued, deployment, failed, problems = [], summary = {} }) {
  const counts = { healthy: 0, not_listening: 0, starting: 0, unhealthy: 0, unreachable: 0, pending: 0, stopping: 0, ...placed, finished: summary.finished ?? 0 };
  let state = STATE_OF[summary.problem] ?? STATE_OF[summary.status] ?? (APP_STATES[summary.status] ? summary.status : 'unknown');
  if (state === 'healthy' && problems.some(({ code }) => ['app_errors', 'upgrade_errors'].includes(code))) state = 'errors';
  if (state === 'healthy' && counts.not_listening) state = 'not_listening';
  if (state === 'failing') Object.assign(counts, { pending: 0, unhealthy: counts.unhealthy + counts.pending });
  return { ...app, counts, state, name: summary.service ?? nameOf(app.id), project: summary.service && groupOf(app.id), problems, unknown: summary.unknownTasks, deployment, failed: deployment ? undefined : failed, retryInSeconds: queued?.delay.timeLeftSeconds ?? 0 };
}

/** What the bar cannot say: "keeps crashing", "1 of 5 unreachable". Empty for a healthy app. */
export function describeState({ state, counts, instances, deployment, unknown }) {
  if (state === 'differs') return `${unknown} running outside the restored state`;
  if (state === 'failing') return 'keeps crashing';
  if (state === 'failed') return 'its last run has failed';
  if (state === 'errors') return 'requests fail';
  if (state === 'deploying') return deployment?.old?.instances.length ? `deploying, ${formatPercent(deployment.new.share)} moved` : 'deploying';
  if (state === 'stopped') return 'scaled to 0';
  if (state === 'finished') return 'finished';
  if (state === 'unknown') return 'the leader does not say how it is doing';
  const worst = ['unhealthy', 'pending', 'unreachable', 'starting', 'not_listening'].find((it) => counts[it]);
  return worst ? `${counts[worst]} of ${instances} ${nameOfState(worst)}` : '';
}

const describeCounts = (counts) =>
  Object.keys(INSTANCE_STATES).filter((state) => counts[state]).map((state) => `${counts[state]} ${nameOfState(state)}`).join(', ') || 'no instances';

/** One segment per instance; above 24 instances one per state. */
export function healthBar(app) {
  const total = Object.values(app.counts).reduce((sum, count) => sum + count, 0);
  const segments = Object.keys(INSTANCE_STATES).flatMap((state) => {
    const count = app.counts[state];
    if (!count) return [];
    return total > 24 ? [[state, count]] : Array.from({ length: count }, () => [state, 1]);
  });
  return html`<span class="health" role="img" aria-label="${describeCounts(app.counts)}" title="${describeCounts(app.counts)}">
    ${segments.map(([state, share]) => html`<i class="${state}" css="flex-grow:${share}"></i>`)}</span>`;
}

/** Whether it is connected. */
export const isAvailable = (agent) => agent.status === 'ready';

export function agentState(agent) {
  if (agent.drain?.status === 'drained') return { label: 'Drained', shape: 'stopped', rank: 3 };
  if (!isAvailable(agent)) return { label: agent.status[0].toUpperCase() + agent.status.slice(1), shape: 'unreachable', rank: 0 };
  if (agent.drain) return { label: `Draining, ${agent.drain.instancesLeft} left`, shape: 'starting', rank: 1 };
  if (agent.conditions.length) return { label: 'Needs attention', shape: 'warning', rank: 2 };
  return { label: 'Ready', shape: 'healthy', rank: 4 };
}
