// What state an app or agent is in, in words, and how states look.

import { html } from './html.js';
import { formatPercent, plural, secondsSince } from './format.js';
import { linkTo, linkToAgent, linkToApp } from './router.js';

/** In the order in which health bars show them. Every state has a colour, a shape and a word. */
export const INSTANCE_STATES = {
  healthy: 'runs and passes its health check',
  starting: 'starts, or has not answered its health check yet',
  unhealthy: 'fails its health check, or keeps crashing',
  unreachable: 'its agent does not answer; it may still run',
  pending: 'waits for an agent with enough room',
  stopping: 'finishes its open requests and stops',
};

/** By urgency. The shape is one of those in index.html. */
export const APP_STATES = {
  failing: { label: 'Failing', shape: 'unhealthy', rank: 0 },
  unhealthy: { label: 'Unhealthy', shape: 'unhealthy', rank: 1 },
  pending: { label: 'Pending', shape: 'pending', rank: 2 },
  unreachable: { label: 'Partly unreachable', shape: 'unreachable', rank: 3 },
  differs: { label: 'Differs from the restored state', shape: 'warning', rank: 3 },
  deploying: { label: 'Deploying', shape: 'starting', rank: 4 },
  starting: { label: 'Starting', shape: 'starting', rank: 5 },
  healthy: { label: 'Healthy', shape: 'healthy', rank: 6 },
  stopped: { label: 'Stopped', shape: 'stopped', rank: 7 },
};

export const icon = (shape, label = '') =>
  html`<svg class="icon ${shape}" ${label ? html`role="img" aria-label="${label}"` : html`aria-hidden="true"`}><use href="#${shape}"/></svg>`;

/** An app counts as failing for this long after a repeated crash, although it runs between two crashes. */
const FAILING_SECONDS = 60;

/** Whether the newest configuration of an app keeps crashing. */
function isFailing({ lastTaskFailure, versionInfo, version }, queued) {
  if (!lastTaskFailure || lastTaskFailure.version < (versionInfo?.lastConfigChangeAt ?? version)) return false;
  const isRepeated = Number(/\.(\d+)$/.exec(lastTaskFailure.taskId)?.[1]) > 1;
  return Boolean(queued && !queued.delay.overdue) || (isRepeated && secondsSince(lastTaskFailure.timestamp) < FAILING_SECONDS);
}

/** Adds `counts` and `state` to an app of /v2/apps, its running deployment, and the latest one if that has failed. `unknown` tasks run although a restored state does not know them. */
export function summarizeApp(app, placed, queued, deployment, failed, unknown = 0) {
  const counts = { healthy: 0, starting: 0, unhealthy: 0, unreachable: 0, pending: 0, stopping: 0, ...placed };
  const missing = counts.pending;
  let state = 'healthy';
  if (unknown) state = 'differs';
  else if (isFailing(app, queued)) {
    state = 'failing';
    Object.assign(counts, { pending: 0, unhealthy: counts.unhealthy + missing });
  } else if (counts.unhealthy) state = 'unhealthy';
  else if (missing && queued?.delay.overdue && secondsSince(queued.since) > PENDING_SECONDS) state = 'pending';
  else if (deployment) state = 'deploying';
  else if (counts.unreachable) state = 'unreachable';
  else if (counts.starting || missing) state = 'starting';
  else if (app.instances === 0) state = 'stopped';
  return { ...app, counts, state, unknown, deployment, failed: deployment ? undefined : failed, queued, retryInSeconds: queued?.delay.timeLeftSeconds ?? 0 };
}

/** A new instance may wait this long for its placement without anything being wrong. */
const PENDING_SECONDS = 3;

/** What the bar cannot say: "keeps crashing", "1 of 5 unreachable". Empty for a healthy app. */
export function describeState({ state, counts, instances, deployment, unknown }) {
  if (state === 'differs') return `${unknown} running outside the restored state`;
  if (state === 'failing') return 'keeps crashing';
  if (state === 'deploying') return deployment.old?.instances.length ? `deploying, ${formatPercent(deployment.new.share)} moved` : 'deploying';
  if (state === 'stopped') return 'scaled to 0';
  const worst = ['unhealthy', 'pending', 'unreachable', 'starting'].find((it) => counts[it]);
  return worst ? `${counts[worst]} of ${instances} ${worst}` : '';
}

const describeCounts = (counts) =>
  Object.keys(INSTANCE_STATES).filter((state) => counts[state]).map((state) => `${counts[state]} ${state}`).join(', ') || 'no instances';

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

/** The server's reason without the counts before it. */
const reasonOf = (message = '') => {
  const text = message.replace(/^\d+ desired(, \d+ [a-z ]+)*(; )?/, '');
  return text && text[0].toUpperCase() + text.slice(1);
};

function problemOf(app, reason) {
  const { id, state, counts, lastTaskFailure, queued, instances } = app, about = { name: id, app: id, link: linkToApp(id) };
  if (state === 'failing') return { ...about, rank: 0, shape: 'unhealthy', title: 'keeps crashing', text: lastTaskFailure.message, since: lastTaskFailure.timestamp };
  if (state === 'unhealthy') {
    return { ...about, rank: 1, shape: 'unhealthy', title: `has ${counts.unhealthy} of ${instances} instances unhealthy`,
      text: `The health check fails, so no requests go ${counts.unhealthy === 1 ? 'there' : 'to them'}.` };
  }
  if (state === 'pending') {
    return { ...about, rank: 3, shape: 'pending', title: `has ${counts.pending} of ${instances} instances pending`, text: reasonOf(reason) || 'No agent fits.', since: queued.since };
  }
  if (app.failed && secondsSince(app.failed.endedAt) < FAILED_UPGRADE_SECONDS) {
    return { ...about, rank: 3, shape: 'warning', title: 'could not be upgraded', text: reasonOf(app.failed.reason), since: app.failed.endedAt };
  }
  return null;
}

/** Older failed upgrades are no news. */
const FAILED_UPGRADE_SECONDS = 24 * 3600;
const LISTED_AGENTS = 3;

/** Everything that needs a person, most urgent first. Causes, not symptoms: a lost agent is one item, not ten apps. */
export function findProblems({ apps, agents, placements, reasons, agentProblems, notices = [], brake }) {
  const problems = [...apps.values()].map((app) => problemOf(app, reasons.get(app.id))).filter(Boolean);
  if (brake) problems.push({ rank: -1, shape: 'warning', name: 'The brake', link: linkTo('events', '', { kind: 'cluster' }), title: 'is on', since: brake.since,
    text: brake.cause === 'restored' ? 'No task starts or stops.' : 'Instances of lost agents are not replaced.' });
  const lost = [...agents.values()].filter((agent) => agentState(agent).rank === 0);
  const countOn = (agent) => placements.filter((it) => it.agent === agent.id).length;
  if (lost.length > LISTED_AGENTS) {
    problems.push({ rank: 2, shape: 'unreachable', name: `${lost.length} agents`, link: linkTo('agents'), title: 'are not connected', since: lost[0].unreachableSince,
      text: `${plural(lost.reduce((sum, agent) => sum + countOn(agent), 0), 'instance')} may still run there.` });
  } else for (const agent of lost) {
    const count = countOn(agent);
    problems.push({ rank: 2, shape: 'unreachable', name: agent.hostname, link: linkToAgent(agent.id), title: `is ${agent.status}`, since: agent.unreachableSince,
      text: count ? `Its ${plural(count, 'instance')} may still run.` : 'Its instances were replaced on other agents.' });
  }
  for (const agent of agents.values()) if (isAvailable(agent) && (agent.conditions.length || agentProblems.has(agent.hostname))) {
    problems.push({ rank: 4, shape: 'warning', name: agent.hostname, link: linkToAgent(agent.id), title: 'needs attention', text: agentProblems.get(agent.hostname) ?? agent.conditions.join('; ') });
  }
  for (const { master, job, message } of notices) {
    problems.push({ rank: 4, shape: 'warning', name: master ?? job, link: job ? linkTo('jobs', job) : linkTo('cluster'), title: 'needs attention', text: message });
  }
  return problems.sort((a, b) => a.rank - b.rank);
}
