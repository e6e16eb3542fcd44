// The app definition as a form or as JSON. Both edit the same draft, and only changed fields are sent, so fields that
// the form does not know survive.

import { describePlacements } from '../actions.js';
import { request, toCurl } from '../api.js';
import { commandLine, queryButton } from '../controls.js';
import { confirmAction, describeError, showToast } from '../dialog.js';
import { plural } from '../format.js';
import { html } from '../html.js';
import { goTo, linkToApp } from '../router.js';
import { diffView, toText } from './versions.js';

const COMMON = { id: '/hello', instances: 2, cpus: 0.1, mem: 64, healthChecks: [{ protocol: 'MESOS_HTTP', path: '/', portIndex: 0 }], env: {} };
const NEW_APPS = {
  container: { ...COMMON, container: { type: 'DOCKER', docker: { image: 'nginx' }, portMappings: [{ containerPort: 80, hostPort: 0 }] }, networks: [{ mode: 'container/bridge' }] },
  command: { ...COMMON, cmd: 'python3 -m http.server $PORT0', portDefinitions: [{ port: 0, name: 'http' }] },
};

const toLines = (map) => Object.entries(map ?? {}).map(([name, value]) => `${name}=${typeof value === 'string' ? value : JSON.stringify(value)}`).join('\n');
const fromLines = (text) => Object.fromEntries(text.split('\n').filter((line) => line.includes('=')).map((line) => [line.slice(0, line.indexOf('=')).trim(), line.slice(line.indexOf('=') + 1)]));
const isContainer = (app) => Boolean(app.container?.docker);

// label, JSON path of its errors, how to read and write it, input type, hint, for which apps
const FIELDS = {
  id: { label: 'Name', path: '/id', hint: 'A path such as /team/service', read: (app) => app.id, write: (app, value) => { app.id = value; }, isWide: true, isFor: (_, isNew) => isNew },
  image: { label: 'Image', path: '/container/docker/image', read: (app) => app.container?.docker?.image, write: (app, value) => { app.container.docker.image = value; }, isWide: true, isFor: isContainer },
  cmd: { label: 'Command', path: '/cmd', hint: 'For a shell. It should listen on $PORT0.', read: (app) => app.cmd, write: (app, value) => { app.cmd = value; }, isWide: true, isFor: (app) => !isContainer(app) && !app.args?.length },
  instances: { label: 'Instances', path: '/instances', type: 'number', read: (app) => app.instances, write: (app, value) => { app.instances = Number(value); } },
  cpus: { label: 'CPUs', path: '/cpus', type: 'number', step: 0.1, hint: 'For each', read: (app) => app.cpus, write: (app, value) => { app.cpus = Number(value); } },
  mem: { label: 'Memory', path: '/mem', type: 'number', hint: 'MB for each', read: (app) => app.mem, write: (app, value) => { app.mem = Number(value); } },
  port: { label: 'Port', path: '/container/portMappings/0/containerPort', type: 'number', hint: 'In the container', read: (app) => app.container?.portMappings?.[0]?.containerPort, isFor: isContainer,
    write: (app, value) => { app.container.portMappings = value ? [{ ...app.container.portMappings?.[0], containerPort: Number(value) }] : []; } },
  health: { label: 'Health check', path: '/healthChecks/0/path', hint: 'An HTTP path. Without one, a broken version can replace a working one.', isWide: true, read: (app) => app.healthChecks?.[0]?.path,
    write: (app, value) => { app.healthChecks = value ? [{ protocol: 'MESOS_HTTP', portIndex: 0, ...app.healthChecks?.[0], path: value }] : []; } },
  env: { label: 'Environment', path: '/env', isLong: true, isWide: true, hint: 'NAME=value, one a line', read: (app) => toLines(app.env), write: (app, value) => { app.env = fromLines(value); } },
};

/** The request that saves a draft: the changed fields, or everything if a field was removed. */
function toRequest({ before, draft }) {
  const path = `/v2/apps${(before ?? draft).id}`, changed = Object.entries(draft).filter(([name, value]) => JSON.stringify(value) !== JSON.stringify(before?.[name]));
  const isReduced = Object.keys(before ?? {}).some((name) => !(name in draft));
  return { method: 'PUT', path: isReduced ? `${path}?partialUpdate=false` : path, body: isReduced ? draft : Object.fromEntries(changed), isChanged: isReduced || changed.length > 0 };
}

/** Line of a JSON path in pretty-printed JSON, counted from 0. */
export function lineOf(text, path) {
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
  data.before = app && JSON.parse(toText({ ...data.versions[0], instances: app.instances }));
  data.draft = structuredClone(data.before ?? NEW_APPS[data.kind ?? (hasDocker ? 'container' : 'command')]);
  // A suggestion from "Why is it pending" comes in the address.
  try { Object.assign(data.draft, JSON.parse(route.query.get('set') ?? '{}')); } catch { /* a broken link opens the plain form */ }
  Object.assign(data, { text: toText(data.draft), errors: [], outlook: '', problem: '', revision: (data.revision ?? 0) + 1 });
  check(context);
}

/** Asks the server what it thinks of the draft; nothing changes there. */
function check(context) {
  clearTimeout(timer);
  timer = setTimeout(async () => {
    const { data } = context, { draft } = data;
    try {
      const outcome = await request('POST', '/v1/what-if?force=true', { put: [draft] });
      if (draft === data.draft) Object.assign(data, { errors: [], problem: '', outlook: describePlacements(outcome, draft.id) });
    } catch (error) {
      // Masters run few simulations at a time.
      if (error.status === 503) return check(context);
      Object.assign(data, { errors: error.details ?? [], problem: error.details?.length ? '' : error.message, outlook: '' });
    }
    return context.refresh();
  }, CHECK_AFTER_MS);
}

const errorsAt = (errors, path) => errors.filter((error) => error.path === path).flatMap((error) => error.errors);

function fieldView(name, data) {
  const { label, path, type = 'text', step, hint, read, isLong, isWide } = FIELDS[name], errors = errorsAt(data.errors, path);
  const state = html`data-field="${name}" aria-describedby="${name}-hint" ${errors.length > 0 && html`aria-invalid="true"`}`;
  return html`<div class="field ${isWide && 'long'}" key="${name}"><label for="field-${name}">${label}</label>
    ${isLong ? html`<textarea id="field-${name}" class="mono" rows="5" spellcheck="false" ${state}>${read(data.draft)}</textarea>` : html`<input id="field-${name}" type="${type}" step="${step ?? 1}" value="${read(data.draft) ?? ''}" autocomplete="off" ${state}>`}
    <p id="${name}-hint" class="${errors.length ? 'problem' : ''}">${errors.length ? `${label} ${errors.join(', ')}` : hint ?? ''}</p></div>`;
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
    const isJson = route.query.get('as') === 'json', { method, path, body, isChanged } = toRequest(data), id = app?.id ?? data.draft.id;
    const canSave = !data.errors.length && !data.problem && isChanged, shown = Object.keys(FIELDS).filter((name) => FIELDS[name].isFor?.(data.draft, !app) ?? true);
    // A new key after a reset: typed text would outlive new values.
    return html`<div class="edit" key="edit-${data.revision}">
      <section><div class="choice" role="group" aria-label="Edit as">${queryButton('as', '', 'Form', !isJson)}${queryButton('as', 'json', 'JSON', isJson)}</div>
        ${!app && html`<div class="choice" role="group" aria-label="What to run">${Object.keys(NEW_APPS).map((kind) => html`<button data-do="chooseKind" data-kind="${kind}" aria-pressed="${String(isContainer(data.draft) === (kind === 'container'))}">${kind === 'container' ? 'Container' : 'Command'}</button>`)}</div>`}
        ${isJson ? jsonView(data) : html`<div class="form">${shown.map((name) => fieldView(name, data))}</div>
          ${data.errors.filter((error) => !shown.some((name) => FIELDS[name].path === error.path)).map((error) => html`<p class="problem">${error.path} ${error.errors.join(', ')}</p>`)}`}</section>
      <aside><h2>${app ? 'Your changes' : 'What will happen'}</h2>
        <div class="outlook" role="status">${data.errors.length ? `${plural(data.errors.length, 'problem')} to fix first` : data.problem || data.outlook}
          ${isJson && html`<ul class="errors">${[...linesOf(data)].map(([line, error]) => html`<li><button data-do="showLine" data-line="${line}">Line ${line + 1}</button><span>${error.path && html`<b>${error.path}</b> `}${error.errors.join(', ')}</span></li>`)}</ul>`}</div>
        <div class="buttons"><button class="primary" data-do="saveApp" data-id="${id}" ${!canSave && html`disabled`}>${app ? 'Deploy' : 'Create app'}</button>${app && html`<button data-do="resetDraft">Reset</button>`}
        ${app && html`<button class="quiet" data-do="deleteApp" data-app="${id}">Delete app</button>`}</div>
        ${app && (isChanged ? diffView(data.before, data.draft) : html`<p class="soft">Nothing changed yet.</p>`)}
        ${canSave && html`<details class="commands"><summary>The same from a terminal</summary>${commandLine(`platformd deploy - <<'END'\n${toText(data.draft)}\nEND`)}${commandLine(toCurl(method, path, body))}</details>`}</aside></div>`;
  },

  input(element, context) {
    const { data } = context, { field } = element.dataset;
    if (field) {
      FIELDS[field].write(data.draft, element.value);
      data.text = toText(data.draft);
    } else if ('json' in element.dataset) {
      data.text = element.value;
      try { data.draft = JSON.parse(data.text); data.broken = false; } catch (error) {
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
      const { data } = context, change = toRequest(data), done = () => { delete data.draft; showToast(`Deploying ${id}`); goTo(linkToApp(id)); };
      try {
        await request(change.method, change.path, change.body);
        done();
      } catch (error) {
        if (error.status === 409) return confirmAction({ title: `Deploy ${id}`, label: 'Deploy', done, toRequest: () => change });
        Object.assign(data, { errors: error.details ?? [], problem: describeError(error) });
        context.refresh();
      }
      return undefined;
    },
  },
};
