// What a machine really uses, as opposed to what its tasks have booked.

import { formatBytes } from './format.js';
import { html } from './html.js';

/**
 * @typedef {{ used: number, free: number }} Capacity
 * @typedef {{ path: string, bytes: Capacity, inodes: Capacity, isFilling: boolean }} Disk
 * @typedef {{ memoryBytes: Capacity, disks: Disk[] }} Machine
 */

/** @param {Capacity} capacity */
const percent = ({ used, free }) => Math.ceil((used * 100) / (used + free || 1));

/** @param {Capacity} bytes */
const share = (bytes) => `${percent(bytes)}% of ${formatBytes(bytes.used + bytes.free)}`;

/** @param {Machine} [machine] */
export const machineFacts = (machine) => machine && html`<div><dt>Memory in use</dt><dd>${share(machine.memoryBytes)}</dd></div>
  ${machine.disks.map((it) => html`<div><dt class="breaks">Disk of ${it.path}</dt><dd class="${it.isFilling && 'problem'}">${share(it.bytes)}, ${percent(it.inodes)}% of inodes</dd></div>`)}`;

/** @param {Machine} [machine] */
export const machineSummary = (machine) => machine && html`<small class="${machine.disks.some((it) => it.isFilling) ? 'problem' : 'soft'}">memory ${percent(machine.memoryBytes)}%,
  disk ${Math.max(0, ...machine.disks.flatMap((it) => [it.bytes, it.inodes].map(percent)))}%</small>`;
