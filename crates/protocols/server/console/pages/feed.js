// What is being written to a table that has a change feed?

import { LONG_TIMEOUT_MS, readLines, send } from '../api.js';
import { failure, fill, form, h, note, section, table } from '../dom.js';
import { base64url, count, quoted, time } from '../format.js';
import { parseResponse } from '../json.js';
import { prefixes } from '../permissions.js';
import { keyText, summary } from '../values.js';
import { keyPrefix, searchFields } from './search.js';

/** A busy feed would overwhelm the page, so it stops after this many changes. */
const CHANGES_MAX = 25;

/** @param {Page} page @param {Table} described */
export function feed(page, described) {
  const { name } = described;
  const [permitted] = prefixes('read', name);
  const search = searchFields(described, {}, 'Changes to keys that begin with');
  const stop = h('button', { type: 'button', disabled: true }, 'Stop');
  const shown = h('div');
  let running = new AbortController();
  const submit = async () => {
    running.abort();
    const own = new AbortController();
    [running, stop.disabled] = [own, false];
    // An earlier stream ends in elements that are no longer shown.
    const status = h('div', { role: 'status' }, note('Connecting…'));
    const list = h('div');
    fill(shown, [status, list]);
    const outcome = follow(described, search.read(), AbortSignal.any([own.signal, page.signal]), (changes) => {
      fill(status, note('Waiting for changes…'));
      fill(list, changes.length > 0 && changeTable(changes));
    });
    fill(status, await outcome.then(note, (error) => (own.signal.aborted ? note('Stopped.') : failure(error))));
    own.abort();
    if (running === own) stop.disabled = true;
  };
  stop.addEventListener('click', () => running.abort());
  const fields = [search.labels, h('button', {}, 'Follow'), stop];
  const command = `breccia changes ${quoted(name)}${permitted && ` --prefix ${quoted(permitted)}`}`;
  return section('Change feed', command, form({ 'aria-label': 'Follow changes' }, fields, submit), shown);
}

/**
 * Passes all changes so far to `show`, at the start and whenever more arrive. Returns why it stopped.
 * @param {Table} described @param {Search} search @param {AbortSignal} signal
 * @param {(changes: Schemas['Change'][]) => void} show
 */
async function follow(described, search, signal, show) {
  const { prefix, isWhole } = keyPrefix(described, search);
  const enough = new AbortController();
  const response = await send('GET', '/v1/tables/{table}/changes', {
    parts: { table: described.name },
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
    const page = parseResponse(line);
    if ('error' in page) throw new Error(page.error.detail);
    const wanted = page.changes.filter(({ key = prefix }) => !isWhole || key === prefix);
    changes.push(...wanted.slice(0, CHANGES_MAX - changes.length));
    if (wanted.length) show(changes);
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
