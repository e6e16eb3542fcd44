// Work that ends: schedules, the last runs of each job, and what went wrong.

import { get } from '../api.js';
import { apiButton, commandLine, placeholder, tableHead } from '../controls.js';
import { confirmAction } from '../dialog.js';
import { formatAgo, formatDuration, plural, secondsSince } from '../format.js';
import { html } from '../html.js';
import { linkTo } from '../router.js';
import { may } from '../session.js';
import { icon } from '../status.js';
import { newJob } from './job-form.js';

const LIST = '/v1/jobs?embed=activeRuns,history&historyLimit=20';
const historyOf = (id) => `/v1/jobs/${encodeURIComponent(id)}/history`;
const RUNS_SHOWN = 30;

const SHAPES = { SUCCESS: 'healthy', FAILED: 'unhealthy', ACTIVE: 'starting', STARTING: 'pending' };
const LABELS = { SUCCESS: 'succeeded', FAILED: 'failed', ACTIVE: 'running', STARTING: 'waiting' };

const resultOf = ({ status }) => html`<span class="${status === 'FAILED' && 'problem'}">${LABELS[status]}</span>`;

const secondsOf = (run) => (run.finishedAt ? (Date.parse(run.finishedAt) - Date.parse(run.createdAt)) / 1000 : secondsSince(run.createdAt));

/** All runs of a job in the list, the latest first. */
function runsOf({ activeRuns = [], history }) {
  const ended = (runs, status) => runs.map((run) => ({ ...run, status }));
  return [...activeRuns, ...ended(history.successfulFinishedRuns, 'SUCCESS'), ...ended(history.failedFinishedRuns, 'FAILED')]
    .sort((a, b) => (a.createdAt < b.createdAt ? 1 : -1)).slice(0, RUNS_SHOWN);
}

/** Oldest run on the left; height is duration. */
function runsBar(runs) {
  const longest = Math.max(...runs.map(secondsOf), 1), failed = runs.filter((run) => run.status === 'FAILED').length;
  return html`<span class="runs" role="img" aria-label="${plural(runs.length, 'run')}, ${failed} failed">${[...runs].reverse().map((run) => html`<i class="${SHAPES[run.status]}" css="height:${Math.max(20, secondsOf(run) / longest * 100).toFixed(0)}%" title="${LABELS[run.status]}, ${formatAgo(run.createdAt)}, ${formatDuration(secondsOf(run))}"></i>`)}</span>`;
}

function nextRun({ schedules: [schedule] }) {
  if (!schedule) return html`<span class="soft">on request</span>`;
  if (!schedule.enabled) return html`<span class="soft">disabled</span>`;
  return schedule.nextRunAt ? `in ${formatDuration(-secondsSince(schedule.nextRunAt), 1)}` : '–';
}

const outputOf = (run) => run.tasks.at(-1)?.startedAt && html`<button class="above" data-do="showOutput" data-task="${run.tasks.at(-1).id}">Output</button>`;

const detail = ({ id, run, activeRuns = [] }, runs) => html`<section class="more"><header class="page"><h2>${id}</h2>
    ${may('deployer') && html`<button data-do="runJob" data-job="${id}">Run now</button>${activeRuns.length > 0 && html`<button data-do="stopRun" data-job="${id}" data-run="${activeRuns.at(-1).id}">Stop</button>`}<button data-do="deleteJob" data-job="${id}">Delete</button>`}</header>
  <p class="lede"><code>${run.cmd ?? run.docker?.image ?? run.ucr?.image.id}</code></p>
  <table>${tableHead('Started', 'Result', 'Duration', ['Agent', 'wide'], '')}
    <tbody>${runs.slice(0, RUNS_SHOWN).map((it) => html`<tr key="${it.id}"><th scope="row">${icon(SHAPES[it.status])} &nbsp;${formatAgo(it.createdAt)}</th>
      <td>${resultOf(it)}${it.reason && html`<span class="soft">, ${it.reason}</span>`}</td><td>${formatDuration(secondsOf({ ...it, finishedAt: it.endedAt }))}</td>
      <td class="wide">${it.tasks.at(-1)?.host ?? '–'}</td><td>${outputOf(it)}</td></tr>`)}</tbody></table></section>`;

export const jobsTable = (jobs, selected) => html`<table class="jobs">${tableHead('Job', 'Last run', ['Recent runs', 'wide'], ['Schedule', 'wide'], 'Next run')}
  <tbody>${jobs.map((job) => {
    const all = runsOf(job), [last] = all, [schedule] = job.schedules;
    return html`<tr key="${job.id}"><th scope="row"><a class="cover" data-row href="${linkTo('jobs', job.id)}" ${job === selected && html`aria-current="true"`}>${icon(SHAPES[last?.status] ?? 'stopped')}${job.id}</a></th>
      <td>${last ? html`${resultOf(last)} <span class="soft">${formatAgo(last.createdAt)}</span>` : html`<span class="soft">never</span>`}</td>
      <td class="wide">${runsBar(all)}</td><td class="wide">${schedule?.cron} <span class="soft">${schedule?.timezone}</span></td><td>${nextRun(job)}</td></tr>`;
  })}</tbody></table>`;

/** Not every browser reads Metronome's form of UTC. */
export const loadJobs = async () => JSON.parse(JSON.stringify(await get(LIST)).replaceAll('+0000"', 'Z"'));

export const jobsView = {
  title: () => 'Jobs',
  requests: ({ route }) => [LIST, ...(route.rest ? [historyOf(route.rest)] : [])],
  async load({ route, data }) {
    const [jobs, history] = await Promise.all([loadJobs(), route.rest && get(historyOf(route.rest)).catch(() => null)]);
    Object.assign(data, { jobs, runs: history?.runs ?? [] });
  },
  render({ route, data, error }) {
    const { jobs, runs } = data, head = html`<header class="page"><h1>Jobs</h1>${apiButton}${may('deployer') && html`<button class="primary" data-do="newJob">New job</button>`}</header>`;
    if (!jobs) return html`${head}${placeholder({ error })}`;
    if (!jobs.length) return html`${head}<div class="empty"><h2>No jobs yet</h2><p>A job runs to its end: a backup, a report, a migration. This one runs every night at 02:30:</p>
      ${commandLine("platformd job schedule backup '30 2 * * *' --timezone Europe/Vienna -- './backup.sh'")}</div>`;
    const selected = jobs.find((job) => job.id === route.rest);
    return html`${head}
      ${jobsTable(jobs, selected)}
      ${selected && detail(selected, runs)}`;
  },
  actions: {
    newJob,
    runJob({ job }) {
      confirmAction({
        title: `Run ${job} now?`, text: 'It starts as soon as an agent has room, whatever its schedule is.', label: 'Run', done: `Started ${job}`,
        toRequest: () => ({ method: 'POST', path: `/v1/jobs/${job}/runs`, cli: `platformd job run ${job}` }),
      });
    },
    stopRun({ job, run }) {
      confirmAction({
        title: `Stop ${job}?`, text: 'The run counts as failed.', label: 'Stop', isDangerous: true, done: `Stopped ${job}`,
        toRequest: () => ({ method: 'POST', path: `/v1/jobs/${job}/runs/${run}/actions/stop`, cli: `platformd job stop ${job} ${run}` }),
      });
    },
    deleteJob({ job }) {
      confirmAction({
        title: `Delete ${job}?`, text: 'Its runs stop, and its history is removed. This cannot be undone.', label: 'Delete job', isDangerous: true, done: `Deleted ${job}`,
        toRequest: () => ({ method: 'DELETE', path: `/v1/jobs/${job}?stopCurrentJobRuns=true`, cli: `platformd job delete ${job}` }),
      });
    },
  },
};
