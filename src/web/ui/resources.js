// What an app reserves and may use. Most services of Compose files reserve nothing, and have a placeholder in `cpus`.

import { formatMemory, formatNumber } from './format.js';

/** @typedef {{ cpus: number, mem: number, labels?: Record<string, string>, resourceLimits?: Record<string, number | string> }} App */

const PLACEHOLDER_CPUS = 0.01;

/** @param {App} app */
export const reservedCpus = (app) => (app.labels?.['compose.service'] && app.cpus <= PLACEHOLDER_CPUS ? 0 : app.cpus);

/** @param {number} cpus */
export const cpusOrDash = (cpus) => (cpus ? formatNumber(cpus, 2) : '–');

/** @param {number} mem */
export const memoryOrDash = (mem) => (mem ? formatMemory(mem) : '–');

/**
 * @param {number} cpus
 * @param {number} mem
 */
const amounts = (cpus, mem) => [cpus && `${formatNumber(cpus, 2)} ${cpus === 1 ? 'CPU' : 'CPUs'}`, mem && formatMemory(mem)].filter(Boolean).join(', ');

/**
 * Such as "0.5 CPUs, 64 MB", or "at most 128 MB".
 * @param {App} app
 */
export function describeResources(app) {
  const limits = amounts(Number(app.resourceLimits?.cpus), Number(app.resourceLimits?.mem));
  return [amounts(reservedCpus(app), app.mem), limits && `at most ${limits}`].filter(Boolean).join('; ') || 'no limits';
}
