// Which methods of services are stuck or have crashed, and which of their calls are pending or have finished?

import { get, send } from '../api.js';
import { action, confirmed, failure, fill, form, h, live, missing, note, prose, section, table } from '../dom.js';
import { count, duration, relative, shortened, time } from '../format.js';
import { has } from '../permissions.js';

/** Exceeds the time for which a node waits for a shard, so that the page can name the missing ones. */
const SEARCH_TIMEOUT_MS = 20_000;

/** Shows nothing while all methods are healthy. @param {Page} page */
export function methodFaults(page) {
  const status = h('div', { role: 'status' });
  /** @param {string} service @param {string} method */
  const enable = async (service, method) => {
    const consequence = 'This also retries the failed calls of the method, which may crash it again.';
    if (!(await confirmed('Enable', method, consequence))) return null;
    return change('retry', { service, method });
  };
  const load = async () => {
    const { faults, missing: nodes } = await get('/v1/services/faults', { signal: page.signal });
    if (!faults.length && !nodes.length) return null;
    return section(
      'Stuck and crashed methods',
      'breccia doctor',
      faults.length > 0 &&
        table('Stuck and crashed methods', faults, [
          ['Method', ({ method }) => method],
          ['State', ({ state }) => h('span', { class: state === 'disabled' ? 'critical' : 'warning' }, state)],
          ['Problem', ({ subject, message }) => `${subject} ${message}`, 'wide'],
          ['Remedy', ({ advice }) => prose(advice), 'wide'],
          [
            'Actions',
            ({ service, method, state }) =>
              state === 'disabled' && has('admin') && action('Enable…', status, () => enable(service, method)),
          ],
        ]),
      missing(nodes),
    );
  };
  return [live(page, 3, load), status];
}

/** @param {Page} page */
export function pendingCalls(page) {
  const status = h('div', { role: 'status' });
  return section(
    'Pending and failed calls',
    'breccia calls',
    live(page, 3, () => pending(page, status)),
    status,
  );
}

/** @param {Page} page @param {Element} status */
async function pending({ signal }, status) {
  const { calls, total, failed_shards } = await get('/v1/calls', { signal, timeoutMs: SEARCH_TIMEOUT_MS });
  const absent = missingShards(failed_shards);
  if (!calls.length) return absent || note('No send, timer or effect is pending.');
  /** @param {Schemas['StoredCall']} call */
  const drop = async ({ id, kind, state, workflow }) => {
    const force = kind === 'effect' && state === 'running';
    const consequence = force
      ? 'This effect is running. Its attempt is canceled, but the other system may still act.'
      : 'A dropped call never runs, and its sender is not told.';
    const rest = workflow && !workflow.is_undo ? ' Its workflow ends, and no step is undone.' : '';
    return (await confirmed('Drop', id.slice(0, 8), consequence + rest)) && change('drop', { id }, force);
  };
  return [
    total > calls.length && note(`These are the first ${calls.length} of ${count(total, 'call')}.`),
    table('Calls', calls, [
      ['Id', ({ id }) => abbreviated(id)],
      [
        'Call',
        ({ kind, method, key, workflow }) => [`${kind} ${method} ${key ?? ''}`, workflow && step(workflow)],
        'wide',
      ],
      [
        'State',
        ({ state, failures }) =>
          h(
            'span',
            { class: (failures > 0 || state === 'held') && 'warning' },
            state,
            failures > 0 && `, ${count(failures, 'failure')}`,
          ),
      ],
      ['Due', ({ due_micros }) => relative(due_micros)],
      ['Trace', ({ trace_id }) => abbreviated(trace_id)],
      ['Error', ({ error }) => shortened(error ?? '', 500), 'wide'],
      [
        'Actions',
        (call) => [
          call.failures > 0 && action('Retry', status, () => change('retry', { id: call.id })),
          ' ',
          action('Drop…', status, () => drop(call)),
        ],
      ],
    ]),
    absent,
  ];
}

/** @param {Schemas['WorkflowStep']} workflow */
function step({ id, step, steps, is_undo, joined, next }) {
  return h(
    'div',
    { class: 'muted' },
    `workflow ${id.slice(0, 8)}: ${is_undo ? 'undo of ' : ''}step ${step}/${steps}`,
    joined > 0 && `, join of ${joined}`,
    next.length > 0 && `, then ${next.join(' and ')}`,
  );
}

/** @param {'retry' | 'drop'} verb @param {Schemas['CallFilter']} body */
async function change(verb, body, force = false) {
  const response = await send('POST', `/v1/calls/${verb}`, { body, query: force ? { force } : {} });
  /** @type {Schemas['ChangedCalls']} */
  const { changed, reason, enabled_methods = [], failed_shards } = await response.json();
  const enabled = enabled_methods.map((method) => `${method} is enabled. `);
  return [
    note(enabled, `${count(changed, 'call')} ${verb === 'drop' ? 'dropped' : 'retried'}. `, prose(reason ?? '')),
    missingShards(failed_shards),
  ];
}

/** A search reads the whole history, so it runs only on request. @param {Page} page */
export function finishedCalls({ signal }) {
  const [key, trace] = [h('input'), h('input')];
  const outcomes = ['succeeded', 'rejected', 'dropped', 'canceled', 'fired', 'unknown'];
  const outcome = h(
    'select',
    {},
    h('option', { value: '' }, 'any'),
    outcomes.map((name) => h('option', {}, name)),
  );
  const found = h('div', { role: 'status' });
  const search = async () => {
    // The response to an earlier search goes into an element that is no longer shown.
    const result = h('div', {}, note('Searching…'));
    fill(found, result);
    const query = { key: key.value || null, trace_id: trace.value.trim() || null, outcome: outcome.value || null };
    fill(
      result,
      await get('/v1/calls/history', { query, signal, timeoutMs: SEARCH_TIMEOUT_MS }).then(finished, failure),
    );
  };
  const fields = [h('label', {}, 'Key', key), h('label', {}, 'Trace id', trace), h('label', {}, 'Outcome', outcome)];
  return section(
    'Finished calls',
    'breccia calls history',
    form({}, [fields, h('button', {}, 'Search')], search),
    found,
  );
}

/** @param {Schemas['CallHistory']} history */
function finished({ calls, total, failed_shards }) {
  const absent = missingShards(failed_shards);
  if (!calls.length) return absent || note('No call in the history matches. It keeps only the most recent calls.');
  const routine = ['succeeded', 'canceled', 'fired'];
  return [
    total > calls.length && note(`These are the last ${calls.length} of ${count(total, 'call')}.`),
    table('Finished calls', calls.toReversed(), [
      ['Ended', ({ ended_micros }) => time(ended_micros)],
      ['Id', ({ id }) => abbreviated(id)],
      [
        'Call',
        ({ kind, method, key, sender }) => `${kind} ${method} ${key}${sender === key ? '' : `, from ${sender}`}`,
        'wide',
      ],
      ['Outcome', ({ outcome }) => h('span', { class: !routine.includes(outcome) && 'warning' }, outcome)],
      ['Attempts', ({ attempts }) => attempts, 'number'],
      ['Pending for', ({ created_micros, ended_micros }) => duration(ended_micros - created_micros), 'number'],
      ['Trace', ({ trace_id }) => abbreviated(trace_id)],
      ['Last error', ({ error }) => error, 'wide'],
    ]),
    absent,
  ];
}

/** @param {string | null} id */
const abbreviated = (id) => id && h('code', { title: id }, id.slice(0, 8));

/** @param {Schemas['FailedShard'][]} shards */
const missingShards = (shards) => missing(shards.map(({ shard, reason }) => ({ part: shard, reason })));
