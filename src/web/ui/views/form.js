// The fields of the edit form. Each writes only the part of the definition that it shows.

/** @typedef {Record<string, any>} App */
/**
 * @typedef {object} Field
 * @property {string} label
 * @property {(app: App) => string} path JSON path of its errors
 * @property {(app: App) => string | number | undefined} read
 * @property {(app: App, value: string) => void} write
 * @property {(app: App, isNew: boolean) => boolean} [isFor]
 * @property {(app: App) => string} [hint]
 * @property {(value: string) => string | undefined} [findProblem] in text that cannot be written
 * @property {(app: App) => boolean} [isLong]
 * @property {string} [type]
 * @property {number} [step]
 * @property {boolean} [isWide]
 */

/** @param {App} app */
export const isContainer = (app) => Boolean(app.container?.docker);

/** Browsers change or drop control characters in text fields, other than tabs and line feeds.
 * @param {string} text */
const isTypable = (text) => !/[^\P{Cc}\t\n]/u.test(text);

/** Whether the line NAME=value gives the same variable back.
 * @param {[string, unknown]} variable */
const fitsLine = ([name, value]) => typeof value === 'string' && /^[^\s=]+$/.test(name) && !value.includes('\n') && isTypable(name + value);

/** @param {App} app */
const variablesOf = (app) => Object.entries(app.env ?? {});

/** @param {string} text */
const linesOf = (text) => text.split('\n').filter((line) => line.trim());

/** Keeps the variables that the field does not show, and the order of all.
 * @param {App} app
 * @param {string} text */
function writeVariables(app, text) {
  const typed = new Map(linesOf(text).map((line) => [line.slice(0, line.indexOf('=')).trim(), line.slice(line.indexOf('=') + 1)]));
  const kept = variablesOf(app).filter((variable) => !fitsLine(variable) || typed.has(variable[0]));
  app.env = Object.fromEntries([...kept, ...typed]);
}

/** @param {App} app */
function describeVariables(app) {
  const others = variablesOf(app).filter((variable) => !fitsLine(variable)).map(([name]) => name);
  return `NAME=value, one a line${others.length ? `. These stay as they are; edit them as JSON: ${others.join(', ')}` : ''}`;
}

/** Position of the first HTTP check, or of a new one.
 * @param {App} app */
function httpCheckAt(app) {
  /** @type {App[]} */
  const checks = app.healthChecks ?? [];
  const at = checks.findIndex((check) => /HTTP/.test(check.protocol ?? 'HTTP'));
  return at < 0 ? checks.length : at;
}

/** A copy of a list in which one item is replaced, or removed if there is none.
 * @param {App[] | undefined} list
 * @param {number} at
 * @param {App | undefined} item */
const withItem = (list = [], at, item) => [...list.slice(0, at), ...(item ? [item] : []), ...list.slice(at + 1)];

/** @param {string} name
 * @param {string} label
 * @returns {Field} */
const numberField = (name, label) => ({
  label, type: 'number', path: () => `/${name}`, read: (app) => app[name], write: (app, value) => { app[name] = Number(value); },
  findProblem: (value) => (value.trim() ? undefined : 'needs a number'),
});

/** @type {Record<string, Field>} */
export const FIELDS = {
  id: { label: 'Name', path: () => '/id', hint: () => 'A path such as /team/service', isWide: true, isFor: (_, isNew) => isNew,
    read: (app) => app.id, write: (app, value) => { app.id = value; } },
  image: { label: 'Image', path: () => '/container/docker/image', isWide: true, isFor: isContainer,
    read: (app) => app.container.docker.image, write: (app, value) => { app.container.docker.image = value; } },
  cmd: { label: 'Command', path: () => '/cmd', hint: () => 'For a shell. It should listen on $PORT0.', isWide: true,
    isFor: (app) => !isContainer(app) && !app.args?.length && isTypable(app.cmd ?? ''), isLong: (app) => /\n/.test(app.cmd ?? ''),
    read: (app) => app.cmd, write: (app, value) => { app.cmd = value; } },
  instances: numberField('instances', 'Instances'),
  cpus: { ...numberField('cpus', 'CPUs'), step: 0.1, hint: () => 'For each' },
  mem: { ...numberField('mem', 'Memory'), hint: () => 'MB for each' },
  port: { label: 'Port', path: () => '/container/portMappings/0/containerPort', type: 'number', hint: () => 'In the container', isFor: isContainer,
    read: (app) => app.container.portMappings?.[0]?.containerPort,
    write({ container }, value) {
      container.portMappings = withItem(container.portMappings, 0, value ? { ...container.portMappings?.[0], containerPort: Number(value) } : undefined);
    } },
  health: { label: 'Health check', path: (app) => `/healthChecks/${httpCheckAt(app)}/path`, isWide: true,
    hint: () => 'An HTTP path. Without one, a broken version can replace a working one.',
    read: (app) => app.healthChecks?.[httpCheckAt(app)]?.path,
    write(app, value) {
      // An app can have only one MESOS_ or COMMAND check.
      const at = httpCheckAt(app), check = app.healthChecks?.[at] ?? { protocol: at ? 'HTTP' : 'MESOS_HTTP', portIndex: 0 };
      app.healthChecks = withItem(app.healthChecks, at, value ? { ...check, path: value } : undefined);
    } },
  env: { label: 'Environment', path: () => '/env', isLong: () => true, isWide: true, hint: describeVariables,
    read: (app) => variablesOf(app).filter(fitsLine).map(([name, value]) => `${name}=${value}`).join('\n'), write: writeVariables,
    findProblem: (text) => (linesOf(text).every((line) => line.includes('=')) ? undefined : 'has a line without =; write a value of several lines as JSON') },
};

/** What a field shows for a definition.
 * @param {string} name
 * @param {App} app */
export const textOf = (name, app) => String(FIELDS[name].read(app) ?? '');

/** A copy of `base` with the text that was typed into fields. Always starts from `base`, so that clearing a field and
 * typing again loses nothing.
 * @param {App} base
 * @param {Record<string, string>} typed
 * @returns {{draft: App, errors: {path: string, errors: string[]}[]}} */
export function applyForm(base, typed) {
  const draft = structuredClone(base), errors = [];
  for (const [name, value] of Object.entries(typed)) {
    if (value === textOf(name, base)) continue;
    const { findProblem, path, write } = FIELDS[name], problem = findProblem?.(value);
    if (problem) errors.push({ path: path(base), errors: [problem] }); else write(draft, value);
  }
  return { draft, errors };
}
