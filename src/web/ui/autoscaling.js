// The autoscaling policy of an app: what it aims for, what it does now, and its form.

import { confirmAction } from './dialog.js';
import { capitalize, formatDuration, formatNumber } from './format.js';
import { html } from './html.js';
import { may } from './session.js';
import { icon } from './status.js';

/**
 * @typedef {{ min: number, max: number, cpuPercent: number | null, requestsPerSecond: number | null, cooldownSeconds: number }} Policy
 * @typedef {{ app: string, policy: Policy, cpuPercent: number | null, requestsPerSecond: number | null, state: string, message: string }} Autoscaling
 * @typedef {import('./router.js').Context<{ autoscaling?: Autoscaling }>} Context
 */

/** @type {Record<string, string>} */
const SHAPES = { steady: 'healthy', cooling_down: 'starting', deploying: 'starting', at_maximum: 'warning', no_measurements: 'warning', unsupported: 'warning' };

/** @param {string} app */
export const autoscalingPath = (app) => `/v1/autoscaling?app=${encodeURIComponent(app)}`;

/**
 * @param {number | null} target
 * @param {number | null} measured
 * @param {string} unit
 */
const describeTarget = (target, measured, unit) => target && `${formatNumber(target)}${unit}${measured === null ? '' : ` (now ${formatNumber(measured, 0)})`}`;

/** @param {Autoscaling} autoscaling */
export function autoscalingPanel({ app, policy, cpuPercent, requestsPerSecond, state, message }) {
  const targets = [describeTarget(policy.cpuPercent, cpuPercent, '% of its CPU'), describeTarget(policy.requestsPerSecond, requestsPerSecond, ' requests per second')];
  return html`<section class="panel" key="autoscaling"><header><div><h2>${icon(SHAPES[state] ?? 'stopped')} Autoscaling from ${policy.min} to ${policy.max} instances</h2>
    <p>${capitalize(message)}. Each instance should have ${targets.filter(Boolean).join(' and ')}. It scales down after ${formatDuration(policy.cooldownSeconds)}.</p></div>
    ${may('deployer') && html`<div class="buttons"><button data-do="stopAutoscaling" data-app="${app}">Turn off</button></div>`}</header></section>`;
}

/** @type {import('./router.js').Actions<Context>} */
export const autoscalingActions = {
  autoscale({ app }, _, { cluster, data }) {
    const min = Math.max(1, cluster.apps.get(app).instances);
    const policy = data.autoscaling?.policy ?? { min, max: 4 * min, cpuPercent: 70, requestsPerSecond: null, cooldownSeconds: 300 };
    /**
     * @param {keyof Policy} name
     * @param {string} label
     */
    const field = (name, label, isRequired = false) => ({ name, label, type: 'number', path: `/${name}`, value: String(policy[name] ?? ''), isHalf: true, isRequired });
    const flags = { min: '--min', max: '--max', cpuPercent: '--cpu', requestsPerSecond: '--requests', cooldownSeconds: '--cooldown' };
    confirmAction({
      title: `Autoscale ${app}`, text: 'The number of instances follows the load. Set one target for each instance, or both.', label: 'Save', done: `Autoscaling ${app}`,
      fields: [field('min', 'Minimum instances', true), field('max', 'Maximum instances', true), field('cpuPercent', 'Percent of its CPU'),
        field('requestsPerSecond', 'Requests per second'), field('cooldownSeconds', 'Seconds before a scale-down')],
      toRequest(values) {
        const given = Object.entries(flags).filter(([name]) => values[name]);
        return { method: 'PUT', path: `/v1/apps${app}/autoscaling`, body: Object.fromEntries(given.map(([name]) => [name, Number(values[name])])),
          cli: `platformd autoscale ${app} ${given.map(([name, flag]) => `${flag} ${values[name]}${name === 'cooldownSeconds' ? 's' : ''}`).join(' ')}` };
      },
    });
  },

  stopAutoscaling: ({ app }) => confirmAction({
    title: `Turn off autoscaling of ${app}?`, text: 'The app keeps the instances that it has now.', label: 'Turn off', done: `Turned off autoscaling of ${app}`,
    toRequest: () => ({ method: 'DELETE', path: `/v1/apps${app}/autoscaling`, cli: `platformd autoscale ${app} --off` }),
  }),
};
