// The switch between datacenters, and the links to them.

import { tableHead } from './controls.js';
import { formatAgo, formatMillis } from './format.js';
import { html } from './html.js';
import { currentRoute, linkTo } from './router.js';
import { datacenter } from './session.js';
import { icon } from './status.js';

/**
 * @typedef {{ name: string, isLocal: boolean, status: string, urls: string[], roundTripMillis: number | null,
 *   lastContactAt: string | null, problem: string | null }} Datacenter
 */

/**
 * Nothing for a single datacenter. An unknown name in the address stays selected, so that the way back is a change.
 * @param {Datacenter[]} all
 */
export function datacenterSwitch(all) {
  if (all.length < 2 && !datacenter) return '';
  const option = (/** @type {string} */ name, isLocal = false, status = 'reachable') =>
    html`<option key="${name}" value="${isLocal ? '' : name}" ${(datacenter ? name === datacenter : isLocal) && 'selected'}>${name}${status !== 'reachable' && ` (${status})`}</option>`;
  return html`<select id="datacenter" aria-label="Datacenter" title="Datacenter">${all.map((it) => option(it.name, it.isLocal, it.status))}
    ${datacenter && !all.some((it) => it.name === datacenter) && option(datacenter)}</select>`;
}

/**
 * Loads the page again, so that nothing of one datacenter is shown as part of another.
 * @param {string} name Empty for that of this master.
 */
export function switchDatacenter(name) {
  location.href = `${location.pathname}${name && `?dc=${encodeURIComponent(name)}`}${linkTo(currentRoute().section)}`;
}

/** @param {Datacenter[]} all */
export const datacenterTable = (all) => all.length > 1 && html`<section class="more"><h2>Links of ${all[0].name} to other datacenters</h2>
  <table>${tableHead('Datacenter', 'State', 'Round trip', ['Addresses', 'wide'])}<tbody>${all.slice(1).map(({ name, status, problem, lastContactAt, roundTripMillis, urls }) => html`
    <tr key="${name}"><th scope="row">${icon(status === 'reachable' ? 'healthy' : 'unreachable')} ${name}</th>
      <td class="breaks">${status}${status !== 'reachable' && lastContactAt && html`<span class="soft">, last contact ${formatAgo(lastContactAt)}</span>`}${problem && html`<small class="problem">${problem}</small>`}</td>
      <td>${status === 'reachable' && roundTripMillis !== null ? formatMillis(roundTripMillis) : '–'}</td><td class="wide mono breaks">${urls.join(' ')}</td></tr>`)}</tbody></table></section>`;
