// The brake, which every page shows while it is on.

import { formatAgo, formatDuration, plural, secondsSince } from './format.js';
import { html } from './html.js';
import { linkToApp } from './router.js';
import { may } from './session.js';
import { icon } from './status.js';

/**
 * @typedef {{ app: string, isKnown: boolean, stops: number, starts: number, unknown: number }} Difference
 * @typedef {{ cause: 'lostAgents', since: string, until: string, agentsUnreachable: number }} LostAgents
 * @typedef {{ cause: 'restored', since: string, stateAt: string, agentsNotReported: number, differences: Difference[],
 *   differencesLeftOut: number }} Restored
 */

const DIFFERENCES_SHOWN = 8;

/** @param {Difference} difference */
function differenceItem({ app, isKnown, stops, starts }) {
  const changes = [stops > 0 && `stops ${plural(stops, 'task')}`, starts > 0 && `starts ${plural(starts, 'task')}`].filter(Boolean).join(' and ');
  return html`<li key="${app}">${isKnown ? html`<a href="${linkToApp(app, {})}">${app}</a>:` : html`<b>${app}</b> is not in the restored state:`} the release ${changes}.</li>`;
}

/** @param {Restored} brake */
function listDifferences({ differences, differencesLeftOut, agentsNotReported }) {
  const more = Math.max(0, differences.length - DIFFERENCES_SHOWN) + differencesLeftOut;
  return html`<ul>${differences.slice(0, DIFFERENCES_SHOWN).map(differenceItem)}
    ${more > 0 && html`<li>${plural(more, 'more app')}.</li>`}
    ${differences.length === 0 && html`<li>No differences were found between the restored state and what runs.</li>`}
    ${agentsNotReported > 0 && html`<li>Still waiting for ${plural(agentsNotReported, 'agent')}, whose tasks may differ, too.</li>`}</ul>`;
}

/** @param {LostAgents | Restored | null | undefined} brake */
export function brakePanel(brake) {
  if (!brake) return '';
  const text = brake.cause === 'restored'
    ? `The cluster was restored to a state that was saved ${formatAgo(brake.stateAt)}. No task starts or stops, and no schedule runs, until an admin releases the brake. Deploy the changes that this state lacks first.`
    : `Many agents were lost at once, so the fault may be the network. The instances of ${plural(brake.agentsUnreachable, 'unreachable agent')} are replaced in ${formatDuration(Math.max(0, -secondsSince(brake.until)))}, unless they return.`;
  return html`<section class="panel brake" key="brake" role="status">
    <header><div><h2>${icon('warning')} The brake is on</h2><p>${text}</p></div>
      ${may('admin') && html`<div class="buttons"><button data-do="releaseBrake">Release the brake</button></div>`}</header>
    ${brake.cause === 'restored' && html`<footer>${listDifferences(brake)}</footer>`}</section>`;
}
