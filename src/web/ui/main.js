// Starts the page: navigation, keyboard, dialogs, and one render loop for the current view.
//
// A view is an object with
//   title(context)     for the browser tab
//   requests(context)  the API calls that it shows, for "Show API calls"
//   render(context)    its markup, a pure function of the context
//   load(context)      optional: loads what only this view needs into context.data; called again after each change of the cluster
//   close()            optional
//   update(root, context)  optional: draws what is no markup, after each render
// and router.js describes the context.

import { actions } from './actions.js';
import { download } from './api.js';
import { brakePanel } from './brake.js';
import { datacenterSwitch, switchDatacenter } from './datacenters.js';
import { formatNumber, plural } from './format.js';
import { html, render } from './html.js';
import { logOut, startSession } from './login.js';
import { currentRoute, goTo, linkTo, replaceQuery } from './router.js';
import { openPalette } from './palette.js';
import { datacenter, session } from './session.js';
import { cluster, countProblems, isProject, watchCluster } from './store.js';
import { icon } from './status.js';
import { showApiCalls, showHelp, showLinks, showToast } from './dialog.js';
import { agentsView } from './views/agents.js';
import { agentView } from './views/agent.js';
import { appsView } from './views/apps.js';
import { appView } from './views/app.js';
import { clusterView } from './views/cluster.js';
import { eventsView } from './views/events.js';
import { flagsView } from './views/flags.js';
import { frameworksView, frameworkView } from './views/frameworks.js';
import { hostsView } from './views/hosts.js';
import { jobsView } from './views/jobs.js';
import { keysView } from './views/keys.js';
import { overviewView } from './views/overview.js';
import { projectView } from './views/project.js';
import { quotasView } from './views/quotas.js';
import { referenceView } from './views/reference.js';
import { volumesView } from './views/volumes.js';

const root = document.getElementById('view'), nav = document.getElementById('nav');
const showNoConnection = (message) => render(root, html`<div class="empty"><h1>No connection to ${datacenter || 'the cluster'}</h1><p class="problem">${message}</p><p>Trying again.</p></div>`);

await startSession(showNoConnection);

const SECTIONS = [
  ['overview', 'Overview', 'o'], ['apps', 'Apps', 'a'], ['agents', 'Agents', 'n'], ['jobs', 'Jobs', 'j'],
  ['events', 'Events', 'e'], ['hosts', 'Host names', 'h'], ['volumes', 'Volumes', 'v'], ['keys', 'Keys and flags', 'k'],
  ['frameworks', 'Frameworks', 'f'], ['quotas', 'Quotas', 'q'], ['cluster', 'Cluster', 'c'],
];
/** A phone has room for this many. The others are behind "More". */
const PHONE_SECTIONS = 5;

const viewFor = ({ section, rest }) => ({
  overview: overviewView, apps: !rest ? appsView : isProject(`/${rest}`) ? projectView : appView, agents: rest ? agentView : agentsView,
  jobs: jobsView, events: eventsView, cluster: clusterView, api: referenceView,
  hosts: hostsView, volumes: volumesView, keys: keysView, flags: flagsView, frameworks: rest ? frameworkView : frameworksView, quotas: quotasView,
}[section] ?? overviewView);

let context, view, isScheduled = false;

function navigate() {
  const route = currentRoute(), next = viewFor(route);
  const isSamePage = context && view === next && context.route.rest === route.rest;
  if (isSamePage) {
    context.route = route;
    loadView();
  } else {
    view?.close?.();
    view = next;
    const opened = { route, cluster, data: {}, refresh: () => { if (context === opened) refresh(); } };
    context = opened;
    loadView();
    scrollTo(0, 0);
  }
  refresh();
}

/** A failure waits for the next change. */
async function loadView() {
  const current = context;
  if (!view.load) return;
  if (current.isLoading) { current.isOutdated = true; return; }
  Object.assign(current, { isLoading: true, isOutdated: false });
  current.error = await view.load(current).then(() => '', (error) => error.message);
  current.isLoading = false;
  current.refresh();
  if (current.isOutdated && current === context) loadView();
}

function refresh() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => { isScheduled = false; draw(); });
}

function draw() {
  drawNavigation();
  if (!cluster.isLoaded) {
    if (cluster.error) showNoConnection(cluster.error);
    return;
  }
  const start = performance.now();
  render(root, [cluster.error && html`<p class="note problem" key="offline" role="alert">${icon('unhealthy')}This page may be out of date: ${cluster.error}</p>`, brakePanel(cluster.brake), view.render(context)]);
  performance.measure('view', { start });
  view.update?.(root, context);
  document.title = `${view.title(context)} · ${datacenter || 'platformd'}`;
}

function drawNavigation() {
  const section = context.route.section === 'flags' ? 'keys' : context.route.section, problems = countProblems();
  const leader = cluster.members.find((member) => member.isLeader);
  const counts = cluster.isLoaded ? { apps: cluster.apps.size, agents: cluster.agents.size } : {};
  render(nav, html`
    <a class="brand" href="#/overview"><svg viewBox="0 0 16 16" aria-hidden="true"><rect x="1" y="1" width="6" height="14" rx="1.5"/><rect x="9" y="1" width="6" height="6" rx="1.5"/><rect x="9" y="9" width="6" height="6" rx="1.5"/></svg>platformd</a>
    ${datacenterSwitch(cluster.datacenters)}
    <button class="find" key="find" data-do="search"><svg class="icon" aria-hidden="true"><use href="#search"/></svg><span>Search</span><kbd>/</kbd></button>
    <ul key="sections">${SECTIONS.map(([id, label, key], at) => html`
      <li class="${at >= PHONE_SECTIONS && 'wide'}"><a href="${linkTo(id)}" title="${label} (g ${key})" ${section === id && html`aria-current="page"`}>
        <svg class="icon" aria-hidden="true"><use href="#${id}"/></svg><span>${label}</span>
        ${id === 'overview' && problems ? html`<b class="count urgent" aria-label="${problems} need attention">${problems}</b>` : html`<b class="count">${counts[id] >= 0 && formatNumber(counts[id])}</b>`}</a></li>`)}
      <li class="narrow"><button data-do="more" ${SECTIONS.findIndex(([id]) => id === section) >= PHONE_SECTIONS && html`aria-current="true"`}>${icon('ellipsis')}<span>More</span></button></li>
    </ul>
    ${userBadge({ ...session.identity, ...(session.remote && { role: session.remote.role, scope: session.remote.scope }) })}
    <div class="foot">
      <span class="${cluster.error ? 'offline' : ''}">${cluster.error ? 'Connection lost, retrying' : leader ? html`${icon('healthy')}${cluster.members.filter((it) => it.isReachable).length} of ${plural(cluster.members.length, 'master')} up` : ''}</span>
      <a href="docs/">Documentation</a>
      <button data-do="help">Shortcuts and symbols <kbd>?</kbd></button>
    </div>`);
}

/** Nothing for a cluster that needs no credentials. Those that a proxy or the browser adds cannot be given up here. */
const userBadge = ({ name, role, scope: path, kind }) => kind !== 'anonymous' && html`<div class="user" aria-label="User">
  <p><b title="${name}">${name}</b><span>${role}${path && ` of ${path}`}</span></p>${session.authorization && html`<button class="quiet" data-do="logOut">Log out</button>`}</div>`;

// ---- clicks

const general = {
  search: () => openPalette(cluster, SECTIONS),
  more: () => showLinks('More', [...SECTIONS.slice(PHONE_SECTIONS).map(([id, label]) => [id, label, linkTo(id)]), ['events', 'Documentation', 'docs/']]),
  help: () => showHelp(SECTIONS),
  api: () => showApiCalls(view.requests(context)),
  query: ({ name, value }) => replaceQuery({ [name]: value }),
  logOut,
  download: ({ path, name }) => download(path, name).catch((error) => showToast(error.message, true)),
  close: (_, element) => element.closest('dialog').close(),
  async copy({ text }, element) {
    await navigator.clipboard?.writeText(text).catch(() => {});
    const before = element.textContent;
    element.textContent = 'Copied';
    setTimeout(() => { element.textContent = before; }, 1200);
  },
};

document.addEventListener('click', (event) => {
  const element = event.target.closest('[data-do]');
  if (!element) return;
  const run = general[element.dataset.do] ?? view.actions?.[element.dataset.do] ?? actions[element.dataset.do];
  run?.({ ...element.dataset }, element, context);
});

document.addEventListener('input', (event) => {
  const { query } = event.target.dataset;
  if (query) replaceQuery({ [query]: event.target.value });
  else view.input?.(event.target, context);
});

nav.addEventListener('change', (event) => switchDatacenter(event.target.value));

// ---- keyboard

let prefix = '';
document.addEventListener('keydown', (event) => {
  if (!document.getElementById('login').hidden) return undefined;
  const isTyping = /^(INPUT|TEXTAREA|SELECT)$/.test(event.target.nodeName) || document.querySelector('dialog[open]');
  if ((event.metaKey || event.ctrlKey) && event.key === 'k') { event.preventDefault(); return general.search(); }
  if (isTyping || event.metaKey || event.ctrlKey || event.altKey) return undefined;
  const target = prefix === 'g' && SECTIONS.find(([, , key]) => key === event.key);
  prefix = event.key === 'g' ? 'g' : '';
  if (target) return goTo(linkTo(target[0]));
  if (event.key === '/') { event.preventDefault(); return general.search(); }
  if (event.key === '?') return general.help();
  if (event.key === 'j' || event.key === 'k') moveFocus(event.key === 'j' ? 1 : -1);
  return undefined;
});

/** j and k walk through the rows of the page. */
function moveFocus(step) {
  const rows = [...root.querySelectorAll('[data-row]')], at = rows.indexOf(document.activeElement);
  rows[Math.max(0, Math.min(rows.length - 1, at < 0 ? 0 : at + step))]?.focus();
}

addEventListener('hashchange', navigate);
addEventListener('resize', refresh);
// Changes of keys and flags are not events of the cluster.
addEventListener('changed', loadView);
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', refresh);
navigate();
// The cluster decides whether an address is that of an app or of a project.
watchCluster(navigate);
