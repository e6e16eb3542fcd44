// The form for a new job.

import { confirmAction } from '../dialog.js';
import { goTo, linkTo } from '../router.js';
import { may, scope } from '../session.js';

/** @param {Record<string, string>} values */
function toJob({ id, cmd, image, cpus, mem, cron, timezone, concurrencyPolicy }) {
  const run = { cmd: cmd.trim() ? cmd : undefined, docker: image.trim() ? { image: image.trim() } : undefined, cpus: Number(cpus), mem: Number(mem), disk: 0 };
  return { id: id.trim(), run, schedules: cron.trim() ? [{ id: 'default', cron: cron.trim(), timezone: timezone.trim(), concurrencyPolicy }] : [] };
}

export function newJob() {
  /** @param {Record<string, string>} values */
  const isScheduled = ({ cron }) => cron.trim() !== '';
  confirmAction({
    title: 'New job', label: 'Create job',
    fields: [
      { name: 'id', label: 'Name', path: '/id', value: scope() && `${scope().slice(1).replaceAll('/', '.')}.`, hint: 'Such as shop.backup', isRequired: true },
      { name: 'cmd', label: 'Command', path: '/run/cmd', value: '', hint: 'For a shell. A run succeeds if it exits with 0.' },
      { name: 'image', label: 'Image', path: '/run/docker/image', value: '', hint: may('admin') ? 'Without one, the command runs as a process of the agent.' : '' },
      { name: 'cpus', label: 'CPUs', path: '/run/cpus', type: 'number', value: '0.1', isHalf: true },
      { name: 'mem', label: 'Memory in MB', path: '/run/mem', type: 'number', value: '128', isHalf: true },
      { name: 'cron', label: 'Schedule', path: '/schedules/0/cron', value: '', hint: '30 2 * * * is every night at 02:30. Without one, the job runs on request.' },
      { name: 'timezone', label: 'Time zone', path: '/schedules/0/timezone', value: Intl.DateTimeFormat().resolvedOptions().timeZone, isHalf: true, isShown: isScheduled },
      { name: 'concurrencyPolicy', label: 'If a run has not ended', value: 'ALLOW', isHalf: true, isShown: isScheduled,
        options: { ALLOW: 'Run both', FORBID: 'Skip the new one', REPLACE: 'Stop the old one' } },
    ],
    toRequest: (values) => ({ method: 'POST', path: '/v1/jobs', body: toJob(values), cli: `platformd job deploy - <<'END'\n${JSON.stringify(toJob(values))}\nEND` }),
    done: ({ id }) => { goTo(linkTo('jobs', id.trim())); },
  });
}
