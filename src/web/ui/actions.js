// Every change that the UI can make: what it asks, what it sends, and the same as a command.

import { readLines, request } from './api.js';
import { styledLines } from './colours.js';
import { confirmAction, showDialog } from './dialog.js';
import { html } from './html.js';
import { formatMemory, plural } from './format.js';
import { scope } from './session.js';

export const whatIf = (question) => request('POST', '/v1/what-if', question);

/** Instances that would be pending because of a change, as text: "3 of /shop/cart". */
const describeNewlyPending = ({ apps }) => apps.filter((it) => it.newlyUnplaced > (it.lost ?? 0)).map((it) => `${it.newlyUnplaced - (it.lost ?? 0)} of ${it.app}`).join(', ');

const sum = (changes) => changes.reduce((total, it) => total + it.instances, 0);

/** "11 instances move: 3 to agent-02, …" */
export function describeMoves(outcome) {
  const moves = outcome.changes.filter(({ from, to }) => from && to && from.id !== to.id), targets = new Map();
  for (const { to, instances } of moves) targets.set(to.hostname, (targets.get(to.hostname) ?? 0) + instances);
  const list = [...targets].sort(([a], [b]) => a.localeCompare(b)).map(([agent, count]) => `${count} to ${agent}`), count = sum(moves), pending = describeNewlyPending(outcome);
  const lost = outcome.apps.filter((it) => it.lost && it.newlyUnplaced).map((it) => `${it.lost} of ${it.app}`).join(', ');
  const rest = list.length > 8 ? `, and more to ${list.length - 8} other agents` : '';
  return html`<p>${count ? `${plural(count, 'instance')} ${count === 1 ? 'moves' : 'move'}: ${list.slice(0, 8).join(', ')}${rest}.` : 'No instances move.'}</p>
    ${lost && html`<p><b>Cannot move:</b> ${lost}. The persistent volumes are on this agent.</p>`}
    ${outcome.apps.filter((it) => it.dataWarning).slice(0, 8).map((it) => html`<p><b>${it.app}:</b> ${it.dataWarning}.</p>`)}
    ${pending ? html`<p><b>Would be pending:</b> ${pending}. No other agent has room.</p>` : !lost && html`<p>Everything fits. Nothing would be pending.</p>`}`;
}

/** The new instances of an app in an outcome, and what is pending. */
export function describePlacements(outcome, app) {
  const count = sum(outcome.changes.filter((it) => it.app === app && it.to)), { pendingAfter = 0, notUpdated = 0, reason } = outcome.apps.find((it) => it.app === app) ?? {};
  const waiting = pendingAfter + notUpdated;
  return `${plural(count, 'instance')} would start${waiting ? `, ${waiting} would be pending: ${reason ?? 'no agent fits'}` : ' now. Everything fits'}.`;
}

const VOLUMES_NAMED = 10;

/** Which data an app has, according to the masters. */
const dataOf = async (app) => (await request('GET', `/v1/app-data?app=${app}`)).apps[0] ?? { volumes: [], hostPaths: [] };

/** The volumes of an app, after a sentence about them. Empty without any. */
function describeVolumes({ volumes }, sentence) {
  const item = ({ id, hostname, reservedBytes }) => html`<li>${id.slice(-8)} on ${hostname}${reservedBytes ? `, ${formatMemory(reservedBytes / 2 ** 20)}` : ''}</li>`;
  return volumes.length ? html`<p>${sentence}</p><ul>${volumes.slice(0, VOLUMES_NAMED).map(item)}${volumes.length > VOLUMES_NAMED && html`<li>${volumes.length - VOLUMES_NAMED} more</li>`}</ul>` : '';
}

const READ_ONLY = ['version', 'versionInfo', 'ports', 'uris', 'lastTaskFailure', 'deployments', 'tasks', 'tasksStaged', 'tasksRunning', 'tasksHealthy', 'tasksUnhealthy'];
/** An app without what masters add to it. */
export const definitionOf = (app) => Object.fromEntries(Object.entries(app).filter(([name]) => !READ_ONLY.includes(name)));

const OUTPUT_LINES_SHOWN = 500;

const steer = (verb, id, app) => () => ({ method: 'POST', path: `/v1/deployments/${id}/${verb}`, cli: `platformd ${verb} ${app}` });

export const actions = {
  async showOutput({ task }) {
    const path = `/v1/tasks/${encodeURIComponent(task)}/logs`, lines = [];
    await readLines(`${path}?tail=${OUTPUT_LINES_SHOWN}`, (more) => lines.push(...more)).catch((error) => lines.push(error.message));
    showDialog(html`<form method="dialog"><h2 id="dialog-title">${lines.length < OUTPUT_LINES_SHOWN ? 'Output' : `The last ${OUTPUT_LINES_SHOWN} lines`}</h2>
      <pre class="output" tabindex="0">${lines.length ? styledLines(lines) : 'It printed nothing.'}</pre>
      <footer><button type="button" data-do="download" data-path="${path}" data-name="${task}.log">Download</button><button autofocus>Close</button></footer></form>`, 'broad');
  },

  scale({ app }, _, { cluster }) {
    const current = cluster.apps.get(app).instances;
    confirmAction({
      title: `Scale ${app}`, label: 'Scale', done: `Scaling ${app}`,
      fields: [{ name: 'instances', label: 'Instances', type: 'number', value: current }],
      toRequest: ({ instances }) => ({ method: 'PUT', path: `/v2/apps${app}`, body: { instances: Number(instances) }, cli: `platformd scale ${app} ${instances}` }),
      async preview({ instances }) {
        const change = Number(instances) - current;
        if (!change) return `Now ${current}. Nothing would change.`;
        if (change < 0) return `${plural(-change, 'instance')} would stop after open requests end.`;
        // A simulation would show other apps.
        return scope() ? `${plural(change, 'more instance')} would start.` : describePlacements(await whatIf({ scale: { [app]: Number(instances) } }), app);
      },
    });
  },

  restart({ app }) {
    confirmAction({
      title: `Restart ${app}`, text: 'New instances replace the old ones step by step. An old one stops when its open requests have ended.',
      label: 'Restart', done: `Restarting ${app}`,
      toRequest: () => ({ method: 'POST', path: `/v2/apps${app}/restart`, cli: `platformd restart ${app}` }),
    });
  },

  deleteApp({ app }) {
    confirmAction({
      title: `Delete ${app}?`, text: 'All instances stop and its versions are removed. This cannot be undone.',
      label: 'Delete app', isDangerous: true, done: `Deleted ${app}`,
      toRequest: () => ({ method: 'DELETE', path: `/v2/apps${app}?force=true`, cli: `platformd delete ${app}` }),
      async preview() {
        const data = await dataOf(app), [path] = data.hostPaths;
        const volumes = describeVolumes(data, 'The data stays, and deploying the app again takes it back.');
        return path ? html`${volumes}<p><b>Data:</b> ${path} stays on its host.</p>` : volumes;
      },
    });
  },

  useVersion({ app, version, label }, _, { cluster, data }) {
    const { instances, failed } = cluster.apps.get(app), body = { ...definitionOf(data.versions.find((it) => it.version === version)), instances };
    // A retry pulls again, unless `imagesOf` must check a migration.
    const images = failed?.to === version && (body.completion === 'required' || !body.dependencies?.length) ? '' : `&imagesOf=${version}`;
    confirmAction({
      title: `Roll back ${app}`, text: `The definition of ${label} is deployed again. The number of instances stays. A running deployment of the app ends.`,
      label: 'Roll back', done: `Rolling back ${app}`,
      toRequest: () => ({ method: 'PUT', path: `/v2/apps${app}?partialUpdate=false&force=true${images}`, body, cli: `platformd rollback ${app} --to ${version}` }),
    });
  },

  cancelDeployment({ id, app }) {
    confirmAction({
      title: `Roll back ${app}?`, text: 'This undoes the deployment, even if this app has converted data. Other databases keep a version that runs.',
      label: 'Roll back', done: `Rolling back ${app}`,
      toRequest: () => ({ method: 'DELETE', path: `/v2/deployments/${id}?keepWriters=true&include=${app}`, cli: `platformd rollback ${app}` }),
    });
  },

  promote({ id, app }) {
    confirmAction({
      title: `Promote the new version of ${app}?`, text: 'All requests go to the new version at once. Old instances stop when their open requests have ended.',
      label: 'Promote', done: `Promoted ${app}`,
      toRequest: steer('promote', id, app),
    });
  },

  pause({ id, app }) {
    confirmAction({
      title: `Pause the upgrade of ${app}?`, text: 'It starts, moves and stops nothing until you resume it. Lost instances are replaced, and a version that fails is rolled back.',
      label: 'Pause', done: `Paused the upgrade of ${app}`,
      toRequest: steer('pause', id, app),
    });
  },

  resume({ id, app }) {
    confirmAction({
      title: `Resume the upgrade of ${app}?`, text: 'It continues where it was paused.',
      label: 'Resume', done: `Resumed the upgrade of ${app}`,
      toRequest: steer('resume', id, app),
    });
  },

  retryNow({ app }) {
    confirmAction({
      title: `Start ${app} now?`, text: 'It keeps crashing, so platformd waits longer after each failure. This ends the wait.', label: 'Start now', done: `Starting ${app}`,
      toRequest: () => ({ method: 'DELETE', path: `/v2/queue${app}/delay` }),
    });
  },

  stopInstance({ app, task }) {
    confirmAction({
      title: 'Replace this instance?', text: 'It finishes its open requests and stops. Another one starts in its place.', label: 'Replace', done: 'Replacing the instance',
      toRequest: () => ({ method: 'DELETE', path: `/v2/apps${app}/tasks/${task}` }),
    });
  },

  releaseBrake(_, element, { cluster }) {
    confirmAction({
      title: 'Release the brake?', label: 'Release', isDangerous: true, done: 'Released the brake',
      text: cluster.brake?.cause === 'restored' ? 'The cluster starts what the restored state has, and stops the tasks that it does not know. An earlier version of an app may start on newer data.'
        : 'The instances of unreachable agents are replaced. If only the network has failed, they then run twice.',
      toRequest: () => ({ method: 'POST', path: '/v1/brake/release', cli: 'platformd brake release' }),
    });
  },

  drain({ agent, name }) {
    confirmAction({
      title: `Drain ${name}`, text: 'No new instances start there. Each running one moves: its replacement starts first.', label: 'Drain', done: `Draining ${name}`,
      toRequest: () => ({ method: 'POST', path: `/v1/agents/${agent}/drain`, cli: `platformd agents drain ${name}` }),
      preview: async () => describeMoves(await whatIf({ drain: [agent] })),
    });
  },

  activate({ agent, name }) {
    confirmAction({
      title: `Activate ${name}`, text: 'New instances may start there again. Running instances stay where they are.', label: 'Activate', done: `Activated ${name}`,
      toRequest: () => ({ method: 'DELETE', path: `/v1/agents/${agent}/drain`, cli: `platformd agents activate ${name}` }),
    });
  },
};
