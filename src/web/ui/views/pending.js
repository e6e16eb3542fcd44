// Why instances of an app are pending, from /v2/apps/{id}/explain.

import { formatMemory, formatNumber, plural } from '../format.js';
import { html } from '../html.js';
import { linkToAgent, linkToApp } from '../router.js';
import { may } from '../session.js';

const NEAREST = 6;
const AMOUNTS = {
  cpus: { unit: ' CPUs', format: (value) => formatNumber(value, 2) }, mem: { unit: '', format: formatMemory },
  disk: { unit: ' of disk', format: formatMemory }, gpus: { unit: ' GPUs', format: formatNumber },
};

/** "Lower mem from 8192 to 4064: 1 agent would fit." can be done in the form. */
function changeOf(suggestion) {
  const [, field, value] = /^Lower (cpus|mem|disk|gpus|instances) from \S+ to ([\d.]+)/.exec(suggestion) ?? [];
  return field && { [field]: Number(value) };
}

/** What is free on the agents that miss a resource, against what one instance needs. */
function chart(resource, agents, others) {
  const { unit, format } = AMOUNTS[resource], { requested } = agents[0], nearest = agents.slice(0, NEAREST);
  const scale = Math.max(requested, nearest[0].free) * 1.15, width = (value) => `${Math.max(0, value / scale * 100).toFixed(1)}%`;
  return html`<figure aria-label="Free${unit} by agent"><figcaption><span css="left:${width(requested)}">needs ${format(requested)}</span></figcaption>
    ${nearest.map((it) => html`<div><a href="${linkToAgent(it.agent)}">${it.hostname}</a><span class="track"><i css="width:${width(it.free)}"></i><b css="left:${width(requested)}"></b></span><span>${format(it.free)} free</span></div>`)}
    <p>${agents.length > NEAREST && `${plural(agents.length - NEAREST, 'other agent')} ${agents.length === NEAREST + 1 ? 'has' : 'have'} less.`} ${others.map((it) => `${it.message}. `)}</p></figure>`;
}

export function pendingPanel(app, explanation) {
  const { pending, reasons, ineligibleAgents, suggestions, eligible } = explanation, [main] = reasons;
  const short = AMOUNTS[main?.reason] && ineligibleAgents.flatMap(({ agent, hostname, reasons: own }) => own.filter((it) => it.reason === main.reason).map((it) => ({ agent, hostname, ...it })))
    .sort((a, b) => b.free - a.free);
  return html`<section class="panel" key="pending">
    <header><div><h2>Why ${plural(pending, 'instance')} ${pending === 1 ? 'is' : 'are'} pending</h2>
      <p>${main ? `${main.message}.` : eligible ? 'An agent fits. It starts in a moment.' : 'No agent is connected.'}</p></div></header>
    <div class="why">
      ${short?.length ? chart(main.reason, short, reasons.slice(1)) : html`<ul>${reasons.slice(1).map((it) => html`<li>${it.message}</li>`)}</ul>`}
      ${suggestions.length > 0 && html`<div><h3>What would help</h3><ul>${suggestions.map((text) => {
        const [advice, effect] = text.split(/: (.*)/), patch = changeOf(text);
        return html`<li><div>${advice}<p>${effect}</p></div>${patch && may('deployer') && html`<a class="button" href="${linkToApp(app.id, { tab: 'edit', set: JSON.stringify(patch) })}">Edit</a>`}</li>`;
      })}</ul></div>`}
    </div></section>`;
}
