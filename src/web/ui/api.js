// Requests to the server, with the credentials of the user.

import { afterLogin, requireLogin } from './login.js';
import { credentialHeaders, curlCredentials, datacenter } from './session.js';

/** What the server said no to: `message`, `status`, and `details` as [{path, errors}] with paths such as /constraints/0. */
export class ApiError extends Error {
  constructor(status, body) {
    super(body.message || `The server answered with status ${status}.`);
    this.status = status;
    /** Whether a running deployment is in the way. */
    this.isLocked = status === 409 && Array.isArray(body.deployments);
    /** What the request would do that it has not accepted, each with `kind` and `message`. */
    this.hazards = body.hazards ?? [];
    this.details = (Array.isArray(body.details) ? body.details : []).map(({ path, errors }) => ({ path: plainPath(path), errors: errors.map(inWords) }));
  }
}

/** "/put(0)/constraints(1)" → "/constraints/1" */
const plainPath = (path = '') => path.replace(/^\/put\(\d+\)/, '').replace(/\((\d+)\)/g, '/$1');

/** Marathon's codes for errors of single values. */
const CODES = {
  'error.path.missing': 'is missing', 'error.min': 'is too small', 'error.max': 'is too large', 'error.minLength': 'is too short',
  'error.maxLength': 'is too long', 'error.unknown.enum.literal': 'is not one of the possible values', 'error.pattern': 'has characters that are not allowed',
};
const inWords = (error) => CODES[error] ?? error.replace(/^error\.expected\.(js)?(.+)$/, (_, js, type) => `must be of type ${type}`);

/** The switch lists the datacenters that this master knows. */
const urlOf = (path) => location.origin + path + (datacenter && path !== '/v1/datacenters' ? `${path.includes('?') ? '&' : '?'}dc=${encodeURIComponent(datacenter)}` : '');

/** If the credentials are refused, for example because a token has expired, this also shows the login. */
async function send(path, { headers, ...options } = {}) {
  await afterLogin();
  const response = await fetch(urlOf(path), { ...options, headers: { ...headers, ...credentialHeaders() } });
  if (response.status === 401) requireLogin().catch(() => {});
  return response;
}

async function readResponse(response) {
  const text = await response.text();
  const isJson = (response.headers.get('content-type') || '').includes('json');
  const answer = isJson && text ? JSON.parse(text) : text;
  if (!response.ok) throw new ApiError(response.status, isJson ? answer : { message: text });
  return answer;
}

/** A `body` that is a string is sent as it is, and any other as JSON. */
export async function request(method, path, body) {
  const isJson = typeof body === 'object', headers = { accept: 'application/json', ...(isJson && { 'content-type': 'application/json' }) };
  return readResponse(await send(path, { method, headers, body: isJson ? JSON.stringify(body) : body }));
}

const KEPT = 60;
/** After a connection failed. Chromium ends all requests when a network interface changes. */
const RETRY_AFTER_MS = 300;
const answers = new Map();

/** GET. An unchanged answer costs a 304, and is the same object as before. */
export async function get(path) {
  const before = answers.get(path);
  const attempt = () => send(path, { headers: { accept: 'application/json', ...(before && { 'if-none-match': before.tag }) } });
  const response = await attempt().catch(() => new Promise((done) => { setTimeout(done, RETRY_AFTER_MS); }).then(attempt));
  if (response.status === 304 && before) return before.answer;
  const answer = await readResponse(response), tag = response.headers.get('etag');
  answers.delete(path);
  if (tag) answers.set(path, { tag, answer });
  if (answers.size > KEPT) answers.delete(answers.keys().next().value);
  return answer;
}

/** Like `get`, but undefined for what does not exist. */
export const getOptional = (path) => get(path).catch((error) => { if (error.status !== 404) throw error; });

/**
 * Passes on lines of text as they arrive, until the response ends or `signal` aborts it.
 * @param {{ accept?: string, onOpen?: (response: Response) => void }} options
 */
export async function readLines(path, onLines, signal, { accept = '*/*', onOpen } = {}) {
  const response = await send(path, { signal, headers: { accept } });
  if (!response.ok) await readResponse(response);
  onOpen?.(response);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (;;) {
    const { done, value } = await reader.read();
    const lines = (rest + (value ?? '')).split('\n');
    rest = done ? '' : lines.pop();
    if (done && lines.at(-1) === '') lines.pop();
    if (lines.length) onLines(lines);
    if (done) return;
  }
}

/** Time for the browser to begin a download. */
const DOWNLOAD_KEPT_MS = 60_000;

/** Saves a response as a file. A link could not carry the credentials. */
export async function download(path, name) {
  const response = await send(path);
  if (!response.ok) await readResponse(response);
  const href = URL.createObjectURL(new Blob([await response.blob()], { type: 'application/octet-stream' }));
  Object.assign(document.createElement('a'), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_KEPT_MS);
}

/** One word for a shell. */
export const quote = (text) => (/^[\w%@./:-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** The same request for a terminal. */
export function toCurl(method, path, body) {
  const address = quote(urlOf(path));
  const verb = method === 'GET' ? '' : ` -X ${method}`;
  const data = typeof body === 'string' ? ` --data-raw ${quote(body)}` : body ? ` \\\n  -H 'Content-Type: application/json' \\\n  -d ${quote(JSON.stringify(body))}` : '';
  return `curl${verb}${curlCredentials()} ${address}${data}`;
}
