// One app: what runs, why something does not, and everything that can be done about it.

import { get, getOptional, readLines } from '../api.js';
import { autoscalingActions, autoscalingPanel, autoscalingPath } from '../autoscaling.js';
import { styledLines } from '../colours.js';
import { apiButton, placeholder, tableHead, tabs } from '../controls.js';
import { deploymentPanel } from '../deployment.js';
import { capitalize, contentOf, formatAgo, formatDuration, formatMemory, formatMillis, formatNumber, groupOf, plural, shortId, versionLabel } from '../format.js';
import { describeResources } from '../resources.js';
import { followPointer, graphs, historyPath, loadHistory, sparkline } from '../graphs.js';
import { html } from '../html.js';
import { problemNote } from '../problems.js';
import { linkToAgent, linkToApp, linkToGroup } from '../router.js';
import { may } from '../session.js';
import { APP_STATES, describeState, icon, isAvailable, nameOfState } from '../status.js';
import { editTab } from './edit.js';
import { hostLink } from './hosts.js';
import { logsTab } from './logs.js';
import { pendingPanel } from './pending.js';
import { diffView, previousDefinition, versionsTab } from './versions.js';

const VERSIONS_SHOWN = 20;
const HAS_ENDED = /FAILED|FINISHED|KILLED|ERROR|GONE|DROPPED|LOST/;

const idOf = ({ route }) => `/${route.rest}`;

function taskState(task) {
  if (/UNREACHABLE/.test(task.state)) return 'unreachable';
  if (task.state === 'TASK_FINISHED') return 'finished';
  if (task.state === 'TASK_KILLING') return 'stopping';
  if (task.state !== 'TASK_RUNNING') return 'starting';
  if (task.isNotListening) return 'not_listening';
  return task.healthCheckResults?.some((it) => !it.alive) ? 'unhealthy' : 'healthy';
}

/** What an app printed before it crashed, and what was changed before. */
const evidence = (failure, output, before, after) => html`<div class="evidence">
  <div><h3>Last output, ${shortId(failure.taskId)} on ${failure.host}</h3><pre class="output">${output?.length ? styledLines(output) : 'It printed nothing.'}</pre></div>
  ${before && after && html`<div><h3>What changed</h3>${diffView(before, after)}</div>`}</div>`;

const useVersionButton = (app, version, label) => version && may('deployer') && html`<button class="primary" data-do="useVersion" data-app="${app.id}" data-version="${version.version}" data-label="${versionLabel(version)}">${label}</button>`;

function crashPanel(app, versions, output) {
  const previous = previousDefinition(versions);
  return html`<section class="panel failure" key="crash">
    <header><div><h2>Keeps crashing since the last change, ${formatAgo(app.versionInfo.lastConfigChangeAt)}</h2>
      <p>${app.lastTaskFailure.message}. ${app.retryInSeconds ? `Next try in ${formatDuration(app.retryInSeconds)}.` : 'Starting again now.'}</p></div>
      <div class="buttons">${may('deployer') && html`<button data-do="retryNow" data-app="${app.id}">Start now</button>`}${useVersionButton(app, previous, `Roll back to ${versionLabel(previous)}`)}</div></header>
    ${evidence(app.lastTaskFailure, output, previous, versions[0])}</section>`;
}

/** An upgrade that platformd has rolled back. */
function failedPanel(app, versions, output) {
  const { to, reason, endedAt } = app.failed, version = versions.find((it) => it.version === to), failure = app.lastTaskFailure;
  return html`<section class="panel failure" key="failed">
    <header><div><h2>The upgrade ${version && `to ${versionLabel(version)} `}failed ${formatAgo(endedAt)}</h2><p>${capitalize(reason)}. The version before it serves all requests.</p></div>
      <div class="buttons">${useVersionButton(app, version, 'Try again')}${may('deployer') && html`<a class="button" href="${linkToApp(app.id, { tab: 'edit' })}">Edit</a>`}</div></header>
    ${failure?.version === to && evidence(failure, output, versions[0], version)}</section>`;
}

// ---- requests, CPU and memory

const MEASURE_EVERY_MS = 5000;
/** The page that is measured. */
let open = null;

/** Until another page is shown. Each measurement asks all agents. */
async function measure(context) {
  const { data } = context;
  open = context;
  while (open === context) {
    const started = performance.now();
    if (!document.hidden) {
      await get(usagePath(context)).then((usage) => {
        data.usage = usage;
        context.refresh();
      }, () => {});
      await loadHistory(context, idOf(context));
      context.refresh();
    }
    await new Promise((done) => { setTimeout(done, Math.max(MEASURE_EVERY_MS, (performance.now() - started) * 5)); });
  }
}
const usagePath = (context) => `/v1/usage?app=${encodeURIComponent(idOf(context))}`;

function vitals({ usage, history }) {
  const [measured] = usage?.apps ?? [];
  if (!measured) return '';
  const { traffic, used } = measured, totals = measured.limits ?? measured.totals;
  const fact = (graph, label, value, note, isBad) => html`<div><dt>${label}</dt><dd class="${isBad && 'problem'}">${value}${note && html` <small>${note}</small>`}</dd>${graph && sparkline(graph, history)}</div>`;
  const isTcp = traffic?.connectionsPerSecond > 0 && !traffic.requestsPerSecond, rate = isTcp ? traffic.connectionsPerSecond : traffic?.requestsPerSecond;
  return html`<dl class="vitals usage" key="vitals">
    ${traffic && html`${fact(!isTcp && 'requests', isTcp ? 'Connections' : 'Requests', formatNumber(rate, rate < 10 ? 1 : 0), 'per second')}
      ${!isTcp && fact('errors', 'Failed', rate ? `${formatNumber((traffic.errorsPerSecond / rate) * 100)}%` : '–', traffic.abandonedPerSecond > 0 ? `${formatNumber((traffic.abandonedPerSecond / rate) * 100)}% abandoned` : rate > 0 && '5xx or no response', traffic.errorsPerSecond > 0)}
      ${!isTcp && fact('time', 'Response time', traffic.p50Millis === null ? '–' : formatMillis(traffic.p50Millis), traffic.p99Millis !== null && `99% within ${formatMillis(traffic.p99Millis)}`)}`}
    ${fact('cpus', 'CPU', formatNumber(used.cpus, 2), totals.cpus ? `of ${formatNumber(totals.cpus, 2)}` : 'no limit')}
    ${fact('mem', 'Memory', formatMemory(used.mem), totals.mem ? `of ${formatMemory(totals.mem)}` : 'no limit')}</dl>`;
}

// ---- instances

const instanceRow = (app, task, version, usage, agent) => {
  const state = taskState(task), cause = task.healthCheckResults?.find((it) => !it.alive)?.lastFailureCause, [port] = (state !== 'finished' && task.ports) || [];
  return html`<tr key="${task.id}">
    <th scope="row"><a class="cover mono" data-row href="${linkToApp(app.id, { tab: 'logs', tasks: task.id })}">${icon(state, nameOfState(state))}${shortId(task.id)}</a></th>
    <td class="${state === 'unhealthy' && 'problem'}">${nameOfState(state)}${cause && html`<span class="soft">, ${cause}</span>`}</td>
    <td><a class="above" href="${linkToAgent(task.slaveId)}">${agent?.name ?? task.host}</a></td>
    <td class="mono wide">${port ? html`<a class="above" href="http://${task.host}:${port}" target="_blank" rel="noreferrer">${task.host}:${port}</a>` : '–'}</td>
    <td class="wide">${versionLabel(version)}</td>
    <td class="wide number">${usage ? formatNumber(usage.used.cpus, 2) : '–'}</td>
    <td class="wide number">${usage ? formatMemory(usage.used.mem) : '–'}</td>
    <td class="wide soft">${task.stagedAt ? formatAgo(task.startedAt ?? task.stagedAt) : '–'}</td>
    <td class="number">${may('deployer') && state !== 'finished' && html`<button class="quiet above" data-do="stopInstance" data-app="${app.id}" data-task="${task.id}">Replace</button>`}</td></tr>`;
};

const ORDER = ['unhealthy', 'unreachable', 'starting', 'not_listening', 'healthy', 'stopping', 'finished'];
/** Other problems have a panel, or are among the notes of the explanation. */
const NOTED_PROBLEMS = ['app_errors', 'upgrade_errors', 'app_on_one_host', 'app_out_of_memory'];
const ROWS = 200;

const instancesTab = {
  render({ data, cluster }, app) {
    const { tasks, versions, explanation, output } = data;
    const usages = new Map(data.usage?.instances.map((it) => [it.name, it]));
    const sorted = [...tasks].sort((a, b) => ORDER.indexOf(taskState(a)) - ORDER.indexOf(taskState(b)) || (b.version ?? '').localeCompare(a.version ?? '') || a.id.localeCompare(b.id));
    return html`
      ${vitals(data)}
      ${app.problems.filter((it) => NOTED_PROBLEMS.includes(it.code)).map(problemNote)}
      ${app.state === 'failing' && app.lastTaskFailure && output && crashPanel(app, versions, output)}
      ${app.deployment?.old?.instances.length > 0 && deploymentPanel(app)}
      ${app.failed && failedPanel(app, versions, output)}
      ${app.state === 'pending' && explanation?.pending > 0 && pendingPanel(app, explanation)}
      ${data.autoscaling && autoscalingPanel(data.autoscaling)}
      ${!app.deployment && explanation?.notes.map((note) => html`<p class="note" key="${note}">${icon('warning')}${capitalize(note).replace(/\.?$/, '.')}</p>`)}
      ${tasks.length ? html`<table key="instances">${tableHead('Instance', 'State', 'Agent', ['Address', 'wide'], ['Version', 'wide'], ['CPU', 'wide number'], ['Memory', 'wide number'], ['Started', 'wide'], '')}
        <tbody>${sorted.slice(0, ROWS).map((task) => instanceRow(app, task, versions.find((it) => it.version === task.version), usages.get(task.id), cluster.agents.get(task.slaveId)))}</tbody></table>
        ${sorted.length > ROWS && html`<p class="lede">${plural(sorted.length - ROWS, 'more instance')}.</p>`}`
      : app.instances === 0 && html`<div class="empty"><h2>Scaled to 0</h2><p>The configuration is kept. Scale it up to run it again.</p></div>`}`;
  },
};

const graphsTab = { render: (context) => graphs(context, 'All instances') };

const parts = () => ({ '': ['Instances', instancesTab], graphs: ['Graphs', graphsTab], logs: ['Logs', logsTab], versions: ['Versions', versionsTab], ...(may('deployer') && { requests: ['Requests', logsTab], edit: ['Edit', editTab] }) });
const tabOf = ({ route }) => parts()[route.query.get('tab') ?? '']?.[1] ?? instancesTab;

const ADDRESSES_SHOWN = 10;

/** Host names, and service ports on a host where they are open. */
export function addresses({ hosts, endpoints }, { agents }) {
  const ready = [...agents.values()].filter(isAvailable).map((agent) => agent.hostname), host = ready.includes(location.hostname) ? location.hostname : ready[0];
  const ports = endpoints.hasProxies && host ? endpoints.services : [];
  const portLink = ({ servicePort, mode, isPrivate }) => html`${mode === 'http' && !isPrivate ? html`<a href="http://${host}:${servicePort}" target="_blank" rel="noreferrer">http://${host}:${servicePort}</a>` : `${host}:${servicePort}`}
    <span class="soft">${[mode !== 'http' && mode, isPrivate && 'private'].filter(Boolean).join(', ')}</span>`;
  return html`${hosts.length > 0 && html`<div><dt>URL</dt>${hosts.slice(0, ADDRESSES_SHOWN).map((it) => html`<dd class="breaks">${hostLink(it)}</dd>`)}</div>`}
    ${ports.length > 0 && html`<div><dt>${hosts.length || ports[0].mode !== 'http' ? 'Service port' : 'URL'} on every agent</dt>${ports.slice(0, ADDRESSES_SHOWN).map((it) => html`<dd>${portLink(it)}</dd>`)}</div>`}`;
}

async function lastOutput(task) {
  const lines = [];
  await readLines(`/v1/tasks/${task}/logs?tail=20`, (more) => lines.push(...more)).catch((error) => lines.push(error.message));
  return lines;
}

export const appView = {
  title: ({ route }) => (route.rest === 'new' ? 'New app' : idOf({ route })),
  requests: (context) => [...['', '/explain', '/versions'].map((path) => `/v2/apps${idOf(context)}${path}`), usagePath(context),
    historyPath(idOf(context)), autoscalingPath(idOf(context)), ...tabOf(context).requests?.(context) ?? []],
  actions: { ...versionsTab.actions, ...editTab.actions, ...autoscalingActions },
  close: () => { open = null; logsTab.close(); },

  async load(context) {
    const id = idOf(context), { data } = context, path = `/v2/apps${id}`;
    // It may turn out to be a project.
    if (id === '/new' || !context.cluster.isLoaded) return;
    if (open !== context) measure(context);
    else loadHistory(context, id).then(context.refresh);
    const { app } = await get(path).catch((error) => { data.isMissing = error.status === 404; throw error; });
    const known = new Map(data.versions?.map((it) => [it.version, it]));
    if (!known.has(app.version)) {
      const { versions } = await get(`${path}/versions`);
      data.versions = await Promise.all(versions.slice(0, VERSIONS_SHOWN).map((version) => known.get(version) ?? get(`${path}/versions/${version}`)));
    }
    const failure = app.lastTaskFailure;
    if (failure && data.failed !== failure.taskId) {
      data.failed = failure.taskId;
      data.output = await lastOutput(failure.taskId);
    }
    const [explanation, endpoints, hosts, autoscaling, summaries] = await Promise.all([get(`${path}/explain`), get(`/v1/endpoints?app=${id}`),
      ...[`/v1/hosts?app=${id}`, autoscalingPath(id), `/v1/apps?app=${id}`].map(getOptional)]);
    const notListening = new Set(summaries?.apps[0]?.notListeningTasks);
    const isShown = (task) => !HAS_ENDED.test(task.state) || (task.state === 'TASK_FINISHED' && summaries?.apps[0]?.finished > 0);
    const tasks = app.tasks.filter(isShown).map((task) => ({ ...task, isNotListening: notListening.has(task.id) }));
    Object.assign(data, { explanation, endpoints, tasks, hosts: hosts?.hosts ?? [], canAutoscale: Boolean(autoscaling), autoscaling: autoscaling?.apps[0], isMissing: false });
  },

  render(context) {
    const { cluster, data, route } = context, id = idOf(context), tab = route.query.get('tab') ?? '';
    if (id === '/new' && !may('deployer')) return html`<div class="empty"><h1>New app</h1><p>A viewer cannot create apps. Log in with the token of a deployer.</p></div>`;
    if (id === '/new') return html`<header class="page"><h1>New app</h1></header>${editTab.render(context, null)}`;
    const app = cluster.apps.get(id);
    if (data.isMissing) return html`<div class="empty"><h1>${id} does not exist</h1><p>See <a href="#/events?q=${id}">its last events</a> or <a href="#/apps">all apps</a>.</p></div>`;
    if (!app || !data.tasks) return placeholder(context);
    const group = groupOf(id), hasImage = Boolean(app.containers || app.container?.docker);
    const labels = Object.entries(app.labels).filter(([key]) => !key.startsWith('compose.'));
    return html`
      <p class="crumbs"><a href="#/apps">Apps</a> / ${group !== '/' && html`<a href="${app.project ? linkToApp(group) : linkToGroup(group)}">${group.slice(1)}</a> / `}</p>
      <header class="page app"><h1>${app.name}</h1><span class="status">${icon(APP_STATES[app.state].shape)}${describeState(app) || 'healthy'}</span>
        <div class="buttons">${apiButton}${may('deployer') && html`<button data-do="restart" data-app="${id}">Restart</button><button data-do="scale" data-app="${id}">Scale</button>
          ${data.canAutoscale && html`<button data-do="autoscale" data-app="${id}">Autoscale</button>`}`}</div></header>
      <dl class="facts">
        <div><dt>${hasImage ? 'Image' : 'Command'}</dt><dd><span class="${hasImage ? 'breaks' : 'content'}" title="${contentOf(app)}">${contentOf(app)}</span></dd></div>
        ${addresses(data, cluster)}
        <div><dt>Instances</dt><dd>${app.instances}</dd></div>
        <div><dt>Each has</dt><dd>${describeResources(app)}</dd></div>
        <div><dt>Changed</dt><dd>${formatAgo(app.version)}</dd></div>
        ${labels.length > 0 && html`<div><dt>Labels</dt><dd>${labels.map(([key, value]) => html`<a href="#/apps?q=${encodeURIComponent(`${key}=${value}`)}">${key}=${value}</a> `)}</dd></div>`}
      </dl>
      ${tabs(`Parts of ${id}`, Object.entries(parts()).map(([name, [label]]) => [label, linkToApp(id, { tab: name }), name === tab]))}
      ${tabOf(context).render(context, app)}`;
  },

  update(root, context) {
    // Also on other tabs, to end the stream.
    logsTab.update(root, context);
    followPointer(root, context);
  },
  input(element, context) { (idOf(context) === '/new' ? editTab : tabOf(context)).input?.(element, context); },
};
