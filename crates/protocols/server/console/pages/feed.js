// What is being written to a table that has a change feed?

import { LONG_TIMEOUT_MS, readLines, send } from '../api.js';
import { failure, fill, form, h, note, section, table } from '../dom.js';
import { base64url, count, quoted, time } from '../format.js';
import { prefixes } from '../permissions.js';
import { keyText, summary } from '../values.js';

/** A busy feed would overwhelm the page, so it stops after this many changes. */
const CHANGES_MAX = 25;

/** @param {Page} page @param {string} name */
export function feed(page, name) {
  const [permitted] = prefixes('read', name);
  const prefix = h('input', { type: 'search', value: permitted });
  const shown = h('div');
  let running = new AbortController();
  const submit = async () => {
    running.abort();
    const own = new AbortController();
    running = own;
    // An earlier stream ends in elements that are no longer shown.
    const status = h('div', { role: 'status' }, note('Connecting…'));
    const list = h('div');
    fill(shown, [status, list]);
    const outcome = follow(name, prefix.value, AbortSignal.any([own.signal, page.signal]), (changes) => {
      fill(status, note('Waiting for changes…'));
      fill(list, changes.length > 0 && changeTable(changes));
    });
    fill(status, await outcome.then(note, failure));
    own.abort();
  };
  const fields = [h('label', {}, 'Changes to keys that begin with', prefix), h('button', {}, 'Follow')];
  const command = `breccia changes ${quoted(name)}${permitted && ` --prefix ${quoted(permitted)}`}`;
  return section('Change feed', command, form({}, fields, submit), shown);
}

/**
 * Passes all changes so far to `show`, at the start and whenever more arrive. Returns why it stopped.
 * @param {string} name @param {string} prefix @param {AbortSignal} signal
 * @param {(changes: Schemas['Change'][]) => void} show
 */
async function follow(name, prefix, signal, show) {
  const enough = new AbortController();
  const response = await send('GET', '/v1/tables/{table}/changes', {
    parts: { table: name },
    query: { key_encoding: 'base64url', prefix: base64url(prefix) },
    headers: { accept: 'application/x-ndjson' },
    signal: AbortSignal.any([signal, enough.signal]),
    timeoutMs: LONG_TIMEOUT_MS,
  });
  /** @type {Schemas['Change'][]} */
  const changes = [];
  show(changes);
  await readLines(response, (line) => {
    /** @type {Schemas['ChangePage'] | { error: Schemas['Problem'] }} */
    const page = JSON.parse(line);
    if ('error' in page) throw new Error(page.error.detail);
    changes.push(...page.changes.slice(0, CHANGES_MAX - changes.length));
    if (page.changes.length) show(changes);
    if (changes.length === CHANGES_MAX) enough.abort();
  }).catch((error) => {
    if (!enough.signal.aborted) throw error;
  });
  return `Stopped after ${count(changes.length, 'change')}. The command line can follow a feed without limits.`;
}

/** @param {Schemas['Change'][]} changes */
function changeTable(changes) {
  return table('Changes', changes, [
    ['Time', ({ at_micros }) => time(at_micros)],
    [
      'Change',
      ({ type, first_slot, last_slot }) =>
        type === 'delete_range' ? `delete in slots ${first_slot}–${last_slot}` : type,
    ],
    [
      'Key',
      ({ key, from, to }) =>
        key === undefined ? [from ? keyText(from) : 'the start', ' to ', to ? keyText(to) : 'the end'] : keyText(key),
      'wide',
    ],
    ['Value', ({ value, presented }) => value !== undefined && summary({ value, presented }), 'wide'],
  ]);
}
