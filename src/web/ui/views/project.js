// One project, in the words of its Compose file.

import { get } from '../api.js';
import { apiButton, placeholder, tableHead, tabs } from '../controls.js';
import { contentOf, formatBytes, formatDayAndTime, plural } from '../format.js';
import { followPointer, graphs, loadHistory } from '../graphs.js';
import { html } from '../html.js';
import { machineFacts } from '../machines.js';
import { problemRows } from '../problems.js';
import { describeResources } from '../resources.js';
import { linkTo } from '../router.js';
import { may, scope } from '../session.js';
import { describeState, healthBar } from '../status.js';
import { addresses } from './app.js';
import { sentenceOf } from './events.js';
import { jobsTable, loadJobs } from './jobs.js';
import { logsTab } from './logs.js';
import { releasesTab, rollBack } from './releases.js';
import { lastBackup } from './volumes.js';

/**
 * @typedef {Record<string, any>} Json Of the API.
 * @typedef {import('../router.js').Context<any>} Context
 */

const LISTED = 10;

/** @param {Context} context */
const requests = ({ route: { rest, query } }) => [`/v1/projects/${rest}${query.has('release') ? `?release=${Number(query.get('release'))}` : ''}`,
  `/v1/volumes?app=/${rest}`, `/v1/events?app=/${rest}&kind=failure&limit=${LISTED}`, '/v1/hosts', '/v1/endpoints'];

/** @param {any} app */
const serviceRow = (app) => html`<tr key="${app.id}"><th scope="row"><a class="cover" data-row href="${linkTo('apps', app.id)}">${app.name}</a></th>
  <td class="state">${healthBar(app)}<span>${describeState(app) || plural(app.instances, 'instance')}</span></td>
  <td class="wide breaks">${contentOf(app).startsWith('cluster.invalid/') ? 'from its build' : contentOf(app)}</td><td class="wide">${describeResources(app)}</td></tr>`;

/** @param {Json} it */
const backupRow = (it) => html`<tr><td>${formatDayAndTime(it.at)}</td><td class="mono">${it.id.slice(0, 8)}</td><td>${formatBytes(it.bytes)}</td>
  <td class="breaks">${[it.isDamaged && 'damaged', it.isUnpaused && 'unpaused', it.isShrunk && 'shrunk', it.isOfLostVolume && 'of a lost volume', it.isVerified && 'verified'].filter(Boolean).join(', ')}</td></tr>`;

/** @param {Context} context */
function servicesTab({ cluster, data: { project, volume, events, jobs, backups, backupNote } }) {
  const isOwn = (/** @type {Json} */ it) => `${it.app}/`.startsWith(`${project.id}/`) || project.jobs.includes(it.job) || (volume && it.agentId === volume.agent);
  return html`<ul class="problems">${problemRows(cluster.problems.filter(isOwn), LISTED)}</ul>
    <table class="apps">${tableHead('Service', 'State', ['Image', 'wide'], ['Resources', 'wide'])}<tbody>${[...cluster.apps.values()].filter((app) => app.project === project.id).map(serviceRow)}</tbody></table>
    ${events.length > 0 && html`<section class="more"><h2>Latest failures</h2><ul class="recent">${events.map((/** @type {Json} */ it) => html`<li><time>${formatDayAndTime(it.timestamp)}</time><p class="breaks">${sentenceOf(it)}</p>${it.taskId && html`<button data-do="showOutput" data-task="${it.taskId}">Output</button>`}</li>`)}</ul></section>`}
    ${jobs.length > 0 && html`<section class="more"><h2>Jobs</h2>${jobsTable(jobs, null)}</section>`}
    ${volume && html`<section class="more"><h2>Volume</h2><dl class="facts"><div><dt>Size</dt><dd>${volume.measuredBytes >= 0 ? formatBytes(volume.measuredBytes) : '–'}</dd></div>
      <div><dt>Last backup</dt><dd>${lastBackup(volume)}</dd></div><div><dt>Machine</dt><dd>${cluster.agents.get(volume.agent)?.name ?? volume.hostname}</dd></div>${machineFacts(cluster.machines.get(volume.agent))}</dl>
      ${volume.backup && may('admin') && !scope() && html`<p><button data-do="listBackups">List backups</button> ${backupNote}</p>`}
      ${backups && html`<table>${tableHead('Time', 'Backup', 'Size', '')}<tbody>${backups.map(backupRow).reverse()}</tbody></table>`}</section>`}`;
}

/** @returns {Record<string, [string, (context: Context) => unknown]>} */
const parts = () => ({ '': ['Services', servicesTab], releases: ['Releases', releasesTab], graphs: ['Graphs', (context) => graphs(context, 'All services')],
  logs: ['Logs', logsTab.render], ...(may('deployer') && { requests: ['Requests', logsTab.render] }) });

export const projectView = {
  title: (/** @type {Context} */ { route }) => route.rest,
  requests,
  close: () => logsTab.close(),

  /** @param {Context} context */
  async load(context) {
    const [project, { volumes }, { events }, { hosts }, endpoints] = await Promise.all(requests(context).map(get));
    const isOwn = (/** @type {Json} */ it) => it.app.startsWith(`${project.id}/`) && !it.isPrivate;
    const jobs = project.jobs.length ? (await loadJobs()).filter((/** @type {Json} */ it) => project.jobs.includes(it.id)) : [];
    Object.assign(context.data, { project, events, jobs, tasks: [], hosts: hosts.filter(isOwn), endpoints: { ...endpoints, services: endpoints.services.filter(isOwn) },
      volume: volumes.find((/** @type {Json} */ it) => it.id === project.volume) });
    if (context.route.query.get('tab') === 'graphs') await loadHistory(context, project.id, 'group');
  },

  /** @param {Context} context */
  render(context) {
    const { cluster: { agents }, data, route: { rest, query } } = context, tab = query.get('tab') ?? '';
    if (!data.project) return placeholder(context);
    return html`<p class="crumbs"><a href="#/apps">Apps</a> /</p><header class="page app"><h1>${rest}</h1><span class="status">Project</span>${apiButton}</header>
      <dl class="facts">${addresses(data, { agents })}</dl>
      ${tabs(`Parts of ${rest}`, Object.entries(parts()).map(([name, [label]]) => [label, linkTo('apps', rest, { tab: name }), name === tab]))}
      ${(parts()[tab]?.[1] ?? servicesTab)(context)}`;
  },

  update(/** @type {HTMLElement} */ root, /** @type {Context} */ context) {
    logsTab.update(root, context);
    followPointer(root, context);
  },

  /** @type {import('../router.js').Actions<Context>} */
  actions: {
    rollBack,
    // Only on request, since it reads the store.
    async listBackups(_, __, { data, refresh }) {
      data.backupNote = 'Loading…';
      refresh();
      Object.assign(data, { backupNote: '' }, await get(`/v1/volume-backups?app=${data.project.id}`).catch((error) => ({ backupNote: error.message })));
      refresh();
    },
  },
};
