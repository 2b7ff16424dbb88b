// Calls the REST API of the node that served the console.

import { parseResponse } from './json.js';

/** The time after which a node counts as not responding. */
const TIMEOUT_MS = 10_000;
/** The timeout of work that reads or rewrites a whole table. */
export const LONG_TIMEOUT_MS = 3_600_000;

/** The number of nodes up to which every poll is sent. */
const SMALL_CLUSTER_NODES = 8;
/** The reports that involve every node, and how long a larger cluster's are reused, in ms per node. */
const REUSED_MS_PER_NODE = new Map([
  ['/v1/nodes', 200],
  ['/v1/shards', 200],
  ['/v1/doctor', 1000],
]);

/** @type {Map<string, {text: string, at: number}>} */
let reports = new Map();
let nodeCount = 0;

/** Makes the next polls fetch new reports, whatever the requests in flight return. */
export function forgetReports() {
  reports = new Map();
}

/** Emits `unauthenticated` when the user must sign in. */
export const events = new EventTarget();

/** An error response, or status 0 if there was no response. */
export class ApiError extends Error {
  /** @param {number} status @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * Sends a request, and throws an ApiError unless it succeeds.
 * @param {string} method @param {string} path @param {Options} [options]
 */
export async function send(method, path, { parts = {}, query = {}, headers, body, signal, timeoutMs } = {}) {
  // A relative address also works below the path of a proxy.
  const url = new URL(`..${path.replace(/\{(\w+)\}/g, (_, name) => encodeURIComponent(parts[name]))}`, location.href);
  for (const [name, value] of Object.entries({ ...query, timeout_ms: timeoutMs })) {
    if (value !== undefined && value !== null) url.searchParams.set(name, String(value));
  }
  const timeout = AbortSignal.timeout(timeoutMs ? timeoutMs + 1000 : TIMEOUT_MS);
  const response = await fetch(url, {
    method,
    headers: { 'breccia-session': '1', 'content-type': 'application/json', ...headers },
    body: body === undefined ? null : typeof body === 'string' ? body : JSON.stringify(body),
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
    cache: 'no-store',
  }).catch((error) => {
    throw signal?.aborted ? error : new ApiError(0, `The node at ${location.host} does not respond.`);
  });
  // A plan is requested with POST, but changes nothing.
  if (method !== 'GET' && path !== '/v1/plan') forgetReports();
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  // A service may reject a call with the same status.
  if (problem.code === 'unauthenticated' && path !== '/v1/session') events.dispatchEvent(new Event('unauthenticated'));
  throw new ApiError(response.status, problem.detail ?? `The node responded with status ${response.status}.`);
}

/**
 * Saves a response as a file, once it has arrived completely.
 * @param {string} name @param {string} method @param {string} path @param {Options} options
 */
export async function download(name, method, path, options) {
  const response = await send(method, path, { ...options, timeoutMs: LONG_TIMEOUT_MS });
  const href = URL.createObjectURL(await response.blob());
  Object.assign(document.createElement('a'), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
  return null;
}

/**
 * @template {keyof Paths} Path
 * @param {Path} path @param {Options} [options]
 * @returns {Promise<Got<Path>>}
 */
export async function get(path, options) {
  const known = reports;
  const report = known.get(path);
  const reusedMs = nodeCount > SMALL_CLUSTER_NODES ? nodeCount * (REUSED_MS_PER_NODE.get(path) ?? 0) : 0;
  if (report && performance.now() - report.at < reusedMs) return JSON.parse(report.text);
  const text = await (await send('GET', path, options)).text();
  if (reusedMs) known.set(path, { text, at: performance.now() });
  const result = parseResponse(text);
  if (path === '/v1/nodes') nodeCount = result.nodes.length;
  return result;
}

/**
 * Passes the lines of a response to `use`, and stops the transfer at the limits, which keep the
 * page responsive. Returns whether the response was read to its end.
 * @param {Response} response @param {(line: string) => void} use
 */
export async function readLines(response, use, { linesMax = 1000, charactersMax = 4_000_000 } = {}) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let [rest, lines, characters] = ['', 0, 0];
  while (reader) {
    const { value, done } = await reader.read();
    const complete = (rest + (done ? '\n' : value)).split('\n');
    rest = complete.pop() ?? '';
    characters += value?.length ?? 0;
    const fitting = complete.filter(Boolean);
    fitting.slice(0, linesMax - lines).forEach((line) => {
      use(line);
    });
    lines += fitting.length;
    if (done) break;
    if (lines > linesMax || characters > charactersMax) {
      await reader.cancel();
      return false;
    }
  }
  return lines <= linesMax;
}
