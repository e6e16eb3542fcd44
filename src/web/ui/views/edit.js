// The app definition as a form or as JSON. Both edit the same draft, and only changed fields are sent, so fields that
// the form does not know survive.

import { describePlacements } from '../actions.js';
import { request, toCurl } from '../api.js';
import { commandLine, queryButton } from '../controls.js';
import { confirmAction, describeError, showToast } from '../dialog.js';
import { plural } from '../format.js';
import { html } from '../html.js';
import { goTo, linkToApp } from '../router.js';
import { may, scope } from '../session.js';
import { applyForm, FIELDS, isContainer, textOf } from './form.js';
import { diffView, toText } from './versions.js';

const COMMON = { id: '/hello', instances: 2, cpus: 0.1, mem: 64, healthChecks: [{ protocol: 'MESOS_HTTP', path: '/', portIndex: 0 }], env: {} };
const NEW_APPS = {
  container: { ...COMMON, container: { type: 'DOCKER', docker: { image: 'nginx' }, portMappings: [{ containerPort: 80, hostPort: 0 }] }, networks: [{ mode: 'container/bridge' }] },
  command: { ...COMMON, cmd: 'python3 -m http.server $PORT0', portDefinitions: [{ port: 0, name: 'http' }] },
};

const currentDefinition = (data, app) => app && JSON.parse(toText({ ...data.versions[0], instances: app.instances }));
const isSame = (a, b) => JSON.stringify(a) === JSON.stringify(b);

/**
 * The request that saves a draft: the changed fields, or the current definition with them if a field was removed.
 * `conflicts` are those of them that somebody else has changed since the form was opened.
 */
function toRequest({ before, draft }, current) {
  const path = `/v2/apps${(before ?? draft).id}`, names = Object.keys({ ...before, ...draft }).filter((name) => !isSame(draft[name], before?.[name]));
  const changed = Object.fromEntries(names.map((name) => [name, draft[name]])), isReduced = names.some((name) => !(name in draft));
  const conflicts = names.filter((name) => current && !isSame(current[name], before[name]) && !isSame(current[name], draft[name]));
  return { method: 'PUT', path: isReduced ? `${path}?partialUpdate=false` : path, body: isReduced ? { ...current, ...changed } : changed, isChanged: names.length > 0, conflicts };
}

/** Line of a JSON path in pretty-printed JSON, counted from 0. */
function lineOf(text, path) {
  const lines = text.split('\n');
  let at = 0;
  for (const part of path.split('/').filter(Boolean)) {
    const depth = /^ */.exec(lines[at] ?? '')[0].length + 2;
    const isAtDepth = (line) => /^ */.exec(line)[0].length === depth;
    const next = /^\d+$/.test(part)
      ? lines.map((line, n) => n).filter((n) => n > at && isAtDepth(lines[n]) && !/^\s*[\]}]/.test(lines[n]))[Number(part)]
      : lines.findIndex((line, n) => n >= at && isAtDepth(line) && line.trimStart().startsWith(`"${part}"`));
    if (next === undefined || next < 0) break;
    at = next;
  }
  return at;
}

/** Since the last key. */
const CHECK_AFTER_MS = 250;
let timer;

function begin(context, app) {
  const { data, route, cluster } = context, hasDocker = [...cluster.agents.values()].some((agent) => agent.hasDocker);
  data.before = currentDefinition(data, app);
  data.draft = structuredClone(data.before ?? NEW_APPS[data.kind ?? (hasDocker || !may('admin') ? 'container' : 'command')]);
  if (!app) data.draft.id = scope() + data.draft.id;
  // A suggestion from "Why is it pending" comes in the address.
  try { Object.assign(data.draft, JSON.parse(route.query.get('set') ?? '{}')); } catch { /* a broken link opens the plain form */ }
  Object.assign(data, { base: data.draft, typed: {}, text: toText(data.draft), errors: [], outlook: '', problem: '', revision: (data.revision ?? 0) + 1 });
  check(context);
}

/** Asks the server what it thinks of the draft; nothing changes there. */
function check(context) {
  clearTimeout(timer);
  // A simulation would show other apps.
  if (scope()) { Object.assign(context.data, { errors: [], problem: '', outlook: 'The master checks the definition when you send it.' }); return; }
  timer = setTimeout(async () => {
    const { data } = context, { draft } = data;
    try {
      const outcome = await request('POST', '/v1/what-if?force=true', { put: [draft] });
      if (draft === data.draft) Object.assign(data, { errors: [], problem: '', outlook: describePlacements(outcome, draft.id) });
    } catch (error) {
      // Masters run few simulations at a time.
      if (draft !== data.draft) return undefined;
      if (error.status === 503) return check(context);
      Object.assign(data, { errors: error.details ?? [], problem: error.details?.length ? '' : error.message, outlook: '' });
    }
    return context.refresh();
  }, CHECK_AFTER_MS);
}

const errorsAt = (errors, path) => errors.filter((error) => error.path === path).flatMap((error) => error.errors);

function fieldView(name, data) {
  const { label, path, type = 'text', step, hint, isLong, isWide } = FIELDS[name], errors = errorsAt(data.errors, path(data.base));
  const text = data.typed[name] ?? textOf(name, data.base);
  // HTML drops a line break at the start of a textarea.
  const state = html`data-field="${name}" aria-describedby="${name}-hint" ${errors.length > 0 && html`aria-invalid="true"`}`;
  return html`<div class="field ${isWide && 'long'}" key="${name}"><label for="field-${name}">${label}</label>
    ${isLong?.(data.base) ? html`<textarea id="field-${name}" class="mono" rows="5" spellcheck="false" ${state}>\n${text}</textarea>` : html`<input id="field-${name}" type="${type}" step="${step ?? 1}" value="${text}" autocomplete="off" ${state}>`}
    <p id="${name}-hint" class="${errors.length ? 'problem' : ''}">${errors.length ? `${label} ${errors.join(', ')}` : hint?.(data.base) ?? ''}</p></div>`;
}

const linesOf = (data) => new Map(data.errors.map((error) => [data.broken ? error.line : lineOf(data.text, error.path), error]).sort(([a], [b]) => a - b));

function jsonView(data) {
  const marked = linesOf(data);
  return html`<div class="json"><pre aria-hidden="true">${data.text.split('\n').map((_, at) => html`<span class="${marked.has(at) ? 'wrong' : ''}">${at + 1}\n</span>`)}</pre>
    <textarea class="mono" data-json spellcheck="false" aria-label="App definition as JSON" rows="${data.text.split('\n').length + 1}">${data.text}</textarea></div>`;
}

export const editTab = {
  render(context, app) {
    const { data, route } = context;
    if (!data.draft) begin(context, app);
    const isJson = route.query.get('as') === 'json', { method, path, body, isChanged, conflicts } = toRequest(data, currentDefinition(data, app)), id = app?.id ?? data.draft.id;
    const problem = conflicts.length ? `Somebody else has changed ${conflicts.join(', ')} meanwhile. Reset, and edit again.` : data.problem;
    const canSave = !data.errors.length && !problem && isChanged, shown = Object.keys(FIELDS).filter((name) => FIELDS[name].isFor?.(data.base, !app) ?? true);
    // A new key after a reset: typed text would outlive new values. The buttons come first, so that no answer moves them.
    return html`<div class="edit" key="edit-${data.revision}">
      <section><div class="choice" role="group" aria-label="Edit as">${queryButton('as', '', 'Form', !isJson)}${queryButton('as', 'json', 'JSON', isJson)}</div>
        ${!app && may('admin') && html`<div class="choice" role="group" aria-label="What to run">${Object.keys(NEW_APPS).map((kind) => html`<button data-do="chooseKind" data-kind="${kind}" aria-pressed="${String(isContainer(data.draft) === (kind === 'container'))}">${kind === 'container' ? 'Container' : 'Command'}</button>`)}</div>`}
        ${isJson ? jsonView(data) : html`<div class="form">${shown.map((name) => fieldView(name, data))}</div>
          ${data.errors.filter((error) => !shown.some((name) => FIELDS[name].path(data.base) === error.path)).map((error) => html`<p class="problem">${error.path} ${error.errors.join(', ')}</p>`)}`}</section>
      <aside><div class="buttons"><button class="primary" data-do="saveApp" data-id="${id}" ${!canSave && html`disabled`}>${app ? 'Deploy' : 'Create app'}</button>${app && html`<button data-do="resetDraft">Reset</button>`}
        ${app && html`<button class="quiet" data-do="deleteApp" data-app="${id}">Delete app</button>`}</div>
        <h2>${app ? 'Your changes' : 'What will happen'}</h2>
        <div class="outlook ${(data.errors.length || problem) ? 'problem' : ''}" role="status">${data.errors.length ? `${plural(data.errors.length, 'problem')} to fix first` : problem || data.outlook}
          ${isJson && html`<ul class="errors">${[...linesOf(data)].map(([line, error]) => html`<li><button data-do="showLine" data-line="${line}">Line ${line + 1}</button><span>${error.path && html`<b>${error.path}</b> `}${error.errors.join(', ')}</span></li>`)}</ul>`}</div>
        ${app && (isChanged ? diffView(data.before, data.draft) : html`<p class="soft">Nothing changed yet.</p>`)}
        ${canSave && html`<details class="commands"><summary>The same from a terminal</summary>${commandLine(`platformd deploy - <<'END'\n${toText(data.draft)}\nEND`)}${commandLine(toCurl(method, path, body))}</details>`}</aside></div>`;
  },

  input(element, context) {
    const { data } = context, { field } = element.dataset;
    if (field) {
      data.typed[field] = element.value;
      const { draft, errors } = applyForm(data.base, data.typed);
      Object.assign(data, { draft, errors, text: toText(draft), broken: false });
      if (errors.length) {
        clearTimeout(timer);
        return context.refresh();
      }
    } else if ('json' in element.dataset) {
      data.text = element.value;
      try {
        const draft = { ...JSON.parse(data.text) };
        Object.assign(data, { draft, base: draft, typed: {}, broken: false });
      } catch (error) {
        const position = Number(/position (\d+)/.exec(error.message)?.[1] ?? data.text.length);
        Object.assign(data, { broken: true, errors: [{ path: '', errors: ['is not valid JSON here'], line: data.text.slice(0, position).split('\n').length - 1 }] });
        clearTimeout(timer);
        return context.refresh();
      }
    } else return undefined;
    check(context);
    return context.refresh();
  },

  actions: {
    showLine({ line }) {
      const text = document.querySelector('[data-json]'), lines = text.value.split('\n'), start = lines.slice(0, line).join('\n').length + (line > 0);
      text.focus();
      text.setSelectionRange(start, start + lines[line].length);
    },
    chooseKind({ kind }, _, context) { context.data.kind = kind; delete context.data.draft; context.refresh(); },
    resetDraft(_, element, context) { delete context.data.draft; context.refresh(); },
    async saveApp({ id }, _, context) {
      const { data } = context, change = toRequest(data, data.before && currentDefinition(data, context.cluster.apps.get(id))), done = () => { delete data.draft; showToast(`Deploying ${id}`); goTo(linkToApp(id)); };
      try {
        await request(change.method, change.path, change.body);
        done();
      } catch (error) {
        if (error.isLocked || error.hazards?.length) return confirmAction({ title: `Deploy ${id}`, label: 'Deploy', done, hazards: error.hazards, toRequest: () => change });
        Object.assign(data, { errors: error.details ?? [], problem: describeError(error) });
        context.refresh();
      }
      return undefined;
    },
  },
};
