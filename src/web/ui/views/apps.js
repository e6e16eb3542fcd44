// All apps: by group, or flat once searched, filtered or sorted.

import { toCurl } from '../api.js';
import { apiButton, commandLine, moreRows, queryButton, sortHeader } from '../controls.js';
import { contentOf, formatAgo, groupOf, plural } from '../format.js';
import { cpusOrDash, memoryOrDash, reservedCpus } from '../resources.js';
import { html } from '../html.js';
import { linkTo, linkToApp, linkToGroup } from '../router.js';
import { may } from '../session.js';
import { APP_STATES, describeState, healthBar, icon } from '../status.js';
import { welcome } from './overview.js';

const COLUMNS = {
  name: { label: 'App', sort: (app) => app.id },
  state: { label: 'Instances', sort: (app) => APP_STATES[app.state].rank },
  cpus: { label: 'CPU', kind: 'number', sort: (app) => -app.cpus * app.instances },
  mem: { label: 'Memory', kind: 'number', sort: (app) => -app.mem * app.instances },
  port: { label: 'Port', kind: 'wide', sort: (app) => app.ports?.[0] ?? Infinity },
  content: { label: 'Image or command', kind: 'wide roomy', sort: contentOf },
  version: { label: 'Changed', kind: 'wide', sort: (app) => -Date.parse(app.version) },
};

/** "cart team=shop" finds apps with cart in the name and that label. */
function matches(app, search) {
  return search.toLowerCase().split(/\s+/).filter(Boolean).every((word) => {
    const [key, value] = word.split('=');
    return value === undefined ? [app.id, `${groupOf(app.id)}/${app.name}`].some((name) => name.toLowerCase().includes(word)) : (app.labels[key] ?? '').startsWith(value);
  });
}

const row = (app, shown) => html`<tr key="${app.id}">
  <th scope="row"><a class="cover" data-row href="${linkToApp(app.id)}">${icon(APP_STATES[app.state].shape, APP_STATES[app.state].label)}${shown}</a></th>
  <td class="state">${healthBar(app)}<span>${describeState(app) || app.instances}</span></td>
  <td class="number">${cpusOrDash(reservedCpus(app) * app.instances)}</td>
  <td class="number">${memoryOrDash(app.mem * app.instances)}</td>
  <td class="wide">${app.ports?.[0] ?? html`<span class="soft">–</span>`}</td>
  <td class="wide roomy"><span class="content" title="${contentOf(app)}">${contentOf(app)}</span></td>
  <td class="wide soft">${formatAgo(app.version)}</td></tr>`;

const ROWS = 150;

const sum = (list, value) => list.reduce((total, item) => total + value(item), 0);

const worstOf = (members) => members.reduce((a, b) => (APP_STATES[b.state].rank < APP_STATES[a.state].rank ? b : a));

/** "1 failing, 2 healthy, 1 finished" */
const countStates = (members) => Object.entries(APP_STATES).map(([state, { label }]) => [members.filter((app) => app.state === state).length, label])
  .filter(([count]) => count).map(([count, label]) => `${count} ${label.toLowerCase()}`).join(', ');

/** Above the apps of a group. A project has it also when it is the only group, with the state of the whole. */
function groupHeading(group, members, isOnly) {
  const isProject = members.some((app) => app.project), { shape, label } = APP_STATES[worstOf(members).state];
  return (isProject || !isOnly) && html`<tr class="group"><th colspan="7" scope="rowgroup"><a href="${isProject ? linkToApp(group) : linkToGroup(group)}">${isProject && icon(shape, label)}${group}</a><span>${isProject ? `Project: ${countStates(members)}` : members.length}</span></th></tr>`;
}

/** One row for a whole group, when there are too many apps for one page. */
function groupRow(group, members) {
  const counts = Object.fromEntries(Object.keys(members[0].counts).map((state) => [state, sum(members, (app) => app.counts[state])]));
  const worst = worstOf(members);
  const bad = members.filter((app) => APP_STATES[app.state].rank <= APP_STATES.pending.rank).length;
  return html`<tr key="${group}"><th scope="row"><a class="cover" data-row href="${linkToGroup(group)}">${icon(APP_STATES[worst.state].shape, APP_STATES[worst.state].label)}${group}</a></th>
    <td class="state">${healthBar({ counts })}<span>${plural(members.length, members.some((app) => app.project) ? 'service' : 'app')}${bad > 0 && html`, <b>${bad} ${bad === 1 ? 'needs' : 'need'} attention</b>`}</span></td>
    <td class="number">${cpusOrDash(sum(members, (app) => reservedCpus(app) * app.instances))}</td>
    <td class="number">${memoryOrDash(sum(members, (app) => app.mem * app.instances))}</td><td class="wide"></td><td class="wide roomy"></td><td class="wide"></td></tr>`;
}

function groups(apps) {
  const byGroup = new Map();
  for (const app of apps) byGroup.set(groupOf(app.id), [...byGroup.get(groupOf(app.id)) ?? [], app]);
  if (apps.length > ROWS && byGroup.size > 1) return html`<tbody key="groups">${[...byGroup].map(([group, members]) => groupRow(group, members))}</tbody>`;
  return [...byGroup].map(([group, members]) => html`<tbody key="${group}">
    ${groupHeading(group, members, byGroup.size === 1)}
    ${members.map((app) => row(app, app.name))}</tbody>`);
}

export const appsView = {
  title: () => 'Apps',
  requests: ({ route }) => [`/v2/apps${route.query.get('q') ? `?id=${route.query.get('q')}` : ''}`, '/v1/instances', '/v1/endpoints', '/v2/queue'],

  render({ cluster, route }) {
    if (!cluster.apps.size) return welcome(cluster);
    const [search, group, state, sort] = ['q', 'group', 'state', 'sort'].map((name) => route.query.get(name) ?? '');
    const inGroup = [...cluster.apps.values()].filter((app) => !group || app.id.startsWith(`${group}/`));
    const found = inGroup.filter((app) => matches(app, search));
    const shown = found.filter((app) => !state || app.state === state);
    const isFlat = search || state || (sort && sort !== 'name');
    const by = COLUMNS[sort || 'name'].sort;
    if (isFlat) shown.sort((a, b) => { const [x, y] = [by(a), by(b)]; return x < y ? -1 : x > y ? 1 : 0; });

    const labels = [...new Set(inGroup.flatMap((app) => Object.entries(app.labels).map((label) => label.join('='))))].sort();
    const filter = (value, label, count) => queryButton('state', value, html`${value && icon(APP_STATES[value].shape)}${label} <span>${count}</span>`, state === value);
    const parts = group.split('/').filter(Boolean);

    return html`
      <header class="page"><h1>${parts.length ? html`<a class="soft" href="#/apps">Apps</a>${parts.map((part, at) => html` <span class="soft">/</span> <a href="${linkToGroup(`/${parts.slice(0, at + 1).join('/')}`)}">${part}</a>`)}` : 'Apps'}</h1>
        <input type="search" data-query="q" value="${search}" placeholder="Filter: cart, team=shop, …" aria-label="Filter apps by name or label" list="labels" autocomplete="off">
        <datalist id="labels">${labels.map((label) => html`<option value="${label}">`)}</datalist>
        ${apiButton}${may('deployer') && html`<a class="button primary" href="${linkTo('apps', 'new', { tab: 'edit' })}">New app</a>`}</header>
      <div class="filters">
        <div class="chips" role="group" aria-label="State">${filter('', 'All', found.length)}${Object.entries(APP_STATES).map(([id, { label }]) => {
          const count = found.filter((app) => app.state === id).length;
          return count || state === id ? filter(id, label, count) : '';
        })}</div>
      </div>
      <table class="apps">
        <thead><tr>${Object.entries(COLUMNS).map(([id, { label, kind }]) => sortHeader(id === 'name' ? '' : id, label, (sort || 'name') === id, kind))}</tr></thead>
        ${isFlat ? html`<tbody key="all">${shown.slice(0, ROWS).map((app) => row(app, html`<span><span class="soft">${groupOf(app.id)}/</span>${app.name}</span>`))}</tbody>` : groups(shown)}
      </table>
      ${isFlat && moreRows(shown.length, ROWS, 'app')}
      ${!shown.length && html`<div class="empty"><h2>No app matches</h2><p>${plural(inGroup.length, 'app')} ${inGroup.length === 1 ? 'is' : 'are'} hidden by the filter. <a href="#/apps">Show all</a></p>
        <p>The same search in the API:</p>${commandLine(toCurl('GET', `/v2/apps?id=${encodeURIComponent(search)}`))}</div>`}`;
  },
};
