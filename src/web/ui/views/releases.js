// What each release of a project changed, and the way back.

import { request } from '../api.js';
import { confirmAction } from '../dialog.js';
import { formatDayAndTime, nameOf } from '../format.js';
import { html } from '../html.js';
import { may } from '../session.js';
import { cluster } from '../store.js';

/**
 * @typedef {{ project: string, number: number, at: string, result: string, changed: string[], failed?: string[], restores?: number }
 *   & Record<'author' | 'commit' | 'message' | 'obstacle' | 'deploymentId', string | null>} Release
 * @typedef {{ id: string, action: string, summary?: string[], fields: { path: string }[] }} Change
 */

/** @param {string} app */
const serviceOf = (app) => cluster.apps.get(app)?.name ?? nameOf(app);

/** @param {Change} change */
const changeView = ({ id, action, fields, summary = fields.map((it) => it.path) }) => html`<h3>${serviceOf(id)}</h3>
  <ul>${(summary.length ? summary : [{ create: 'added', delete: 'removed' }[action] ?? 'restarted']).map((line) => html`<li class="mono breaks">${line}</li>`)}</ul>`;

/** @param {Release} it */
const aboutOf = (it) => [formatDayAndTime(it.at), it.restores && `rollback to ${it.restores}`, it.message, it.commit, it.author, it.failed && `${it.failed.map(serviceOf)} failed`].filter(Boolean).join(' · ');

/** @param {import('../router.js').Context<{ project: { releases: Release[], changes?: Change[] } }>} context */
export function releasesTab({ data: { project: { releases, changes } }, route }) {
  const open = releases.find((it) => it.number === Number(route.query.get('release')));
  return html`<div class="versions-tab releases"><ol>${releases.map((it) => html`<li key="${it.number}"><button data-row data-do="query" data-name="release" data-value="${it.number}" aria-pressed="${String(it === open)}">
      <b>Release ${it.number}</b><span>${it.result.replace('Back', ' back')}</span><small class="breaks">${aboutOf(it)}</small></button></li>`)}</ol>
    <section>${open ? html`<header><h2>What release ${open.number} changed</h2>
      ${open.result !== 'current' && !open.obstacle && may('deployer') && html`<button class="primary" data-do="rollBack" data-project="${open.project}" data-to="${open.number}">Roll back to ${open.number}</button>`}</header>
      ${changes?.map(changeView)}<p class="soft">${changes && changes.length < open.changed.length && 'Some earlier versions are no longer stored. '}${open.obstacle && `It cannot be restored: ${open.obstacle}.`}</p>`
    : html`<p class="soft">${releases.length ? 'Choose a release to see what it changed, or to roll back to it.' : 'The next deployment makes the first release.'}</p>`}</section></div>`;
}

/** @param {Record<string, string>} button */
export function rollBack({ project, to }) {
  const path = `/v1/projects${project}/rollback`, bodyOf = (secrets = '') => ({ to: Number(to), secrets: secrets || undefined });
  confirmAction({
    title: `Roll back to release ${to}?`, text: 'Images, files and variables go back. Data stays as it is.', label: 'Roll back', done: `Rolling back ${project}`,
    fields: [{ name: 'secrets', label: 'Passwords of databases', value: '', options: { '': 'Ask if they differ', current: 'Keep the current ones', old: 'Use the old ones' } }],
    toRequest: ({ secrets }) => ({ method: 'POST', path, body: bodyOf(secrets), cli: `platformd rollback ${project} --to ${to}${secrets && ` --secrets ${secrets}`}` }),
    async preview({ secrets }) {
      const { preview, warnings, hazards = [] } = await request('POST', path, { ...bodyOf(secrets), dryRun: true });
      return html`${[...hazards, ...warnings].map((it) => html`<p><b>${it.message}.</b></p>`)}${preview.changes.map(changeView)}`;
    },
  });
}
