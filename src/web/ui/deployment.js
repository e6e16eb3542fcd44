// A deployment, drawn live: the old and the new instances and how requests divide between them.

import { html } from './html.js';
import { capitalize, formatAgo, formatDuration, formatNumber, formatPercent, plural, versionLabel } from './format.js';
import { linkToApp } from './router.js';
import { may } from './session.js';
import { icon } from './status.js';

const PHASES = { start: 'Start new instances', canary: 'Try with some requests', bake: 'Keep the old instances', replace: 'Stop old instances' };

const labelOf = ({ version, image }) => versionLabel(version && { version, container: { docker: { image } } });

const describeProgress = ({ waitsFor, phaseEndsInSeconds, pausedSince, pausedBy, currentStep, totalSteps }) => {
  if (pausedSince) return `Paused${pausedBy ? ` by ${pausedBy}` : ''} ${formatAgo(pausedSince)}`;
  if (!waitsFor) return `Step ${currentStep} of ${totalSteps}`;
  return `Waits for ${waitsFor}${phaseEndsInSeconds === null ? '' : `, ${formatDuration(phaseEndsInSeconds)} left`}`;
};

const buttons = ({ id, phase, pausedSince, rollsBackTo }, app, kind = '') => may('deployer') && html`
  ${phase && html`<button data-do="${pausedSince ? 'resume' : 'pause'}" data-id="${id}" data-app="${app}">${pausedSince ? 'Resume' : 'Pause'}</button>`}
  <button data-do="cancelDeployment" data-id="${id}" data-app="${app}">${rollsBackTo ? 'Roll back' : 'Cancel'}</button>
  ${!pausedSince && ['canary', 'bake'].includes(phase) && html`<button class="${kind}" data-do="promote" data-id="${id}" data-app="${app}">Promote</button>`}`;

const split = (share) => html`<div class="split" role="img" aria-label="${formatPercent(share)} of traffic goes to the new version">
  <i class="new" css="flex-grow:${share * 100}"></i><i class="old" css="flex-grow:${100 - share * 100}"></i></div>`;

/** One row for the overview. */
export const deploymentRow = ({ id, deployment }) => {
  const { old, new: fresh } = deployment, isUpgrade = old?.instances.length > 0;
  return html`<li key="${id}" class="deploying">
    <div class="line"><a href="${linkToApp(id)}">${id}</a><span class="versions">${isUpgrade && `${labelOf(old)} → `}${fresh && labelOf(fresh)}</span></div>
    ${isUpgrade && split(fresh.share)}
    <p>${isUpgrade && html`<b>${formatPercent(fresh.share)}</b> on the new version. `}${describeProgress(deployment)}</p>
    <div class="buttons">${buttons(deployment, id)}</div></li>`;
};

const WIDTH = 300, HEIGHT = 168, THICK = 64;

/** A ribbon from the proxy to one set, as thick as its share. */
function ribbon(kind, share, from, to) {
  const thickness = Math.max(share * THICK, share ? 2 : 0.75);
  const [top, bottom, middle] = [from, from + thickness, WIDTH / 2];
  const [endTop, endBottom] = [to - thickness / 2, to + thickness / 2];
  return html`<path class="ribbon ${kind} ${!share && 'idle'}" d="M0 ${top}C${middle} ${top} ${middle} ${endTop} ${WIDTH} ${endTop}V${endBottom}C${middle} ${endBottom} ${middle} ${bottom} 0 ${bottom}Z"/>`;
}

const DOTS = 20;

const setOf = (kind, label, side) => html`
  <section class="set ${kind}">
    <h3><i></i>${label}<span>${labelOf(side)}</span></h3>
    <div class="dots" aria-label="${plural(side.instances.length, 'instance')}">${side.instances.slice(0, DOTS).map((it) => icon(it.state, it.state))}${!side.instances.length && 'no instances'}</div>
    <dl><div><dt>Requests</dt><dd>${formatPercent(side.share)}</dd></div><div><dt>Ready</dt><dd>${side.ready} of ${side.desired ?? side.running}</dd></div>
      ${side.requests !== undefined && html`<div><dt>Failed</dt><dd class="${side.errors > 0 && 'problem'}">${formatNumber(side.errors)} of ${formatNumber(side.requests)}</dd></div>`}</dl>
  </section>`;

/** Only upgrades have a phase and old instances. */
export function deploymentPanel({ id, deployment, upgradeStrategy }) {
  const { phase, isBlueGreen, old, new: fresh, problem, rollsBackTo, maxErrorPercent } = deployment, start = (HEIGHT - THICK) / 2;
  const isPlanned = { start: true, canary: upgradeStrategy?.canary, bake: upgradeStrategy?.bakeSeconds, replace: true };
  const phases = isBlueGreen ? Object.keys(PHASES).filter((it) => isPlanned[it] || it === phase) : [], at = phases.indexOf(phase);
  return html`<section class="panel deployment" key="deployment">
    <header>
      <div><h2>${deployment.isRollback ? 'Rolling back to' : 'Deploying'} ${labelOf(fresh)}</h2><p>${describeProgress(deployment)}</p></div>
      <div class="buttons">${buttons(deployment, id, problem ? '' : 'primary')}</div>
    </header>
    ${phases.length > 0 && html`<ol class="phases">${phases.map((name, n) => html`<li class="${n < at ? 'done' : n === at ? 'now' : ''}" ${n === at && html`aria-current="step"`}>${PHASES[name]}</li>`)}</ol>`}
    <div class="flow">${split(fresh.share)}
      <div class="source"><b>${formatPercent(fresh.share)}</b><span>on the new version</span></div>
      <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" aria-hidden="true">
        ${ribbon('new', fresh.share, start, HEIGHT / 4)}${ribbon('old', old.share, start + fresh.share * THICK, HEIGHT * 3 / 4)}</svg>
      <div class="sets">${setOf('new', 'New version', fresh)}${setOf('old', 'Old version', old)}</div>
    </div>
    ${(problem || rollsBackTo) && html`<footer>${problem && html`<span class="problem">${capitalize(problem)}.</span> `}
      ${maxErrorPercent !== undefined && `The new version fails if its share of failed requests is over ${maxErrorPercent} points above that of the old one. `}${rollsBackTo && 'If the new version fails, the previous one is restored.'}</footer>`}
  </section>`;
}
