// One snapshot of the cluster for all views.
//
// An event says only that something changed; the next GET says what. So a lost event does no harm, and the views
// never have to replay history.

import { get, readLines } from './api.js';
import { datacenter, scope, session } from './session.js';
import { summarizeApp } from './status.js';

const RELOAD_EVERY_MS = 1000;
/** Without an event: connections of agents, waits after crashes and masters change without one. */
const CHECK_EVERY_MS = 10_000;
/** While there is no event stream. */
const POLL_EVERY_MS = 2000;
const RECONNECT_EVERY_MS = 3000;

/** A machine's name says more than its address. */
const named = (it) => ({ ...it, name: (/^(?!127\.|::1$)([\d.]+$|.*:)/.test(it.hostname) && it.machine) || it.hostname });

export const cluster = {
  isLoaded: false, error: null,
  apps: new Map(), agents: new Map(), placements: [], members: [], term: 0,
  /** Of /v1/status, without those that pass by themselves. */
  problems: [], problemsLeftOut: 0,
  /** Of /v1/status; null while it is off. */
  brake: null,
  /** Of /v1/resilience. */
  resilience: null,
  datacenters: [],
  /** By the ids of their agents. */
  machines: new Map(),
};

export const countProblems = () => cluster.problems.length + cluster.problemsLeftOut;

export const isProject = (id) => [...cluster.apps.values()].some((app) => app.project === id);

const byKey = (list, key) => new Map(list.map((item) => [item[key], item]));

const PARTS = ['/v1/instances', '/v2/apps?embed=apps.lastTaskFailure&embed=apps.pods', '/v1/apps', '/v2/queue', '/v1/agents', '/v1/status', '/v1/deployments', '/v1/deployments?ended=true'];
/** Answers that take long, so that nothing waits for them: how to read them, and how often in milliseconds. */
const SLOW_PARTS = { '/v1/datacenters': [({ datacenters }) => ({ datacenters }), CHECK_EVERY_MS],
  '/v1/members': [({ members, term }) => ({ term, members: members.sort((a, b) => a.http.localeCompare(b.http, 'en', { numeric: true })) }), CHECK_EVERY_MS],
  '/v1/usage/machines': [({ machines }) => ({ machines: new Map(machines.flatMap((it) => it.agents.map((id) => [id, it]))) }), CHECK_EVERY_MS],
  '/v1/resilience': [(resilience) => ({ resilience }), 60_000] };

let shown = null, isDue = true;

/** Returns whether anything may have changed. */
async function load() {
  if (datacenter) session.remote ??= await get('/v1/whoami');
  const [first, ...others] = PARTS, instances = get(first);
  // Its tag changes with every change of the replicated state.
  if (!isDue && cluster.isLoaded && await instances === shown) return false;
  isDue = false;
  const [placed, apps, summaries, queue, agents, status, running, ended] = await Promise.all([instances, ...others.map((path) => get(path))]);
  const counts = placed.apps.map(() => ({}));
  const placements = placed.instances.map(([app, agent, state]) => {
    const name = placed.states[state];
    counts[app][name] = (counts[app][name] || 0) + 1;
    return { app: placed.apps[app], agent: placed.agents[agent], state: name };
  });
  const countsOf = new Map(placed.apps.map((id, at) => [id, counts[at]])), queued = new Map(queue.queue.map((item) => [(item.app ?? item.pod).id, item]));
  // Details are those of the current step.
  const deploying = new Map(running.deployments.flatMap(({ changes, apps: details, ...deployment }) =>
    [...changes, ...details].map(({ app }) => [app, { ...deployment, ...details.find((it) => it.app === app) }])));
  const failed = new Map();
  for (const deployment of ended.deployments) if (!deployment.isRollback) for (const { app, from, to } of deployment.changes) {
    if (deployment.status === 'failed') failed.set(app, { ...deployment, from, to }); else failed.delete(app);
  }
  const summaryOf = byKey(summaries.apps, 'id'), problems = status.problems.filter((it) => !it.isTransient), problemsOf = new Map();
  for (const problem of problems) problemsOf.set(problem.app, [...problemsOf.get(problem.app) ?? [], problem]);
  Object.assign(cluster, {
    brake: status.brake, placements, problems, problemsLeftOut: status.problemsLeftOut,
    apps: new Map([...apps.apps].sort((a, b) => (a.id < b.id ? -1 : 1)).map((app) =>
      [app.id, summarizeApp(app, { placed: countsOf.get(app.id), queued: queued.get(app.id), deployment: deploying.get(app.id), failed: failed.get(app.id),
        problems: problemsOf.get(app.id), summary: summaryOf.get(app.id) })])),
    agents: byKey(agents.agents.map(named).sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true })), 'id'),
  });
  shown = placed;
  return true;
}

/** Keeps `cluster` current and calls `onChange` after each change. */
export function watchCluster(onChange) {
  let isLoading = false, isWaiting = false, stream = null, isStreaming = false;
  const reload = async () => {
    if (document.hidden) return;
    if (isLoading) { isWaiting = true; return; }
    isLoading = true;
    isWaiting = false;
    const started = performance.now(), before = cluster.error;
    let isChanged = true;
    try {
      isChanged = await load();
      Object.assign(cluster, { isLoaded: true, error: null });
    } catch (error) { cluster.error = error.message; }
    if (isChanged || before !== cluster.error) onChange();
    // At most a tenth of the time goes into reloading.
    setTimeout(() => { isLoading = false; if (isWaiting) reload(); }, Math.max(RELOAD_EVERY_MS, (performance.now() - started) * 9));
  };
  const loadSlowPart = (path, read) => {
    if (!document.hidden) get(path).then((answer) => { Object.assign(cluster, read(answer)); onChange(); }, () => {});
  };
  // EventSource cannot send credentials in a header.
  const connect = () => {
    // Browsers allow six connections to a server, for all tabs together.
    if (document.hidden) stream?.abort();
    else if (!stream) {
      stream = new AbortController();
      const onLines = (lines) => { if (lines.some((line) => line.startsWith('data:'))) reload(); };
      readLines('/v1/events', onLines, stream.signal, { accept: 'text/event-stream', onOpen: () => { isStreaming = true; reload(); } })
        .catch(() => {}).then(() => { stream = null; isStreaming = false; });
    }
  };
  setInterval(() => { if (!isStreaming) reload(); }, POLL_EVERY_MS);
  setInterval(() => { isDue = true; reload(); }, CHECK_EVERY_MS);
  setInterval(connect, RECONNECT_EVERY_MS);
  document.addEventListener('visibilitychange', () => { connect(); reload(); });
  connect();
  reload().then(() => {
    for (const [path, [read, everyMs]] of Object.entries(SLOW_PARTS)) {
      // A simulation would show other apps.
      if (path === '/v1/resilience' && scope()) continue;
      loadSlowPart(path, read);
      setInterval(() => loadSlowPart(path, read), everyMs);
    }
  });
}
