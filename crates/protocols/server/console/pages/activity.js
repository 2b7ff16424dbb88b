// Which keys are hot, why were requests slow, and which connections wait for which?

import { get, send } from '../api.js';
import { COLORS } from '../chart.js';
import { action, bar, confirmed, h, live, missing, note, section, table } from '../dom.js';
import { count, duration, number, relative, shortened, time } from '../format.js';
import { has } from '../permissions.js';
import { keyText } from '../values.js';

/** What a request waited for in each stage. */
const STAGES = {
  fsync: 'the disk, to sync the log',
  replication: 'a majority of the replicas',
  read: 'rows that were not cached',
  queue: 'its turn behind other writes',
  apply: 'the write to be applied',
  forward: 'the node that leads the shard',
  retry: 'the shard to get a leader',
  service: 'the method of the service',
  lock: 'locked rows or an advisory lock',
  other: 'processing, memory or the client',
};
export const reasonOf = (stage = 'other') => STAGES[/** @type {keyof STAGES} */ (stage)] ?? stage;
const colorOf = (/** @type {string} */ stage) => COLORS[Object.keys(STAGES).indexOf(stage)];

const CONNECTIONS_MAX = 50;

/** @param {Page} page */
export function activity(page) {
  const status = h('div', { role: 'status' });
  return [
    section(
      'Busiest keys',
      'breccia stats',
      live(page, 3, () => busy(page)),
    ),
    section(
      'Slow requests',
      'breccia slow',
      live(page, 5, () => slow(page)),
    ),
    section(
      'PostgreSQL connections',
      'breccia connections',
      live(page, 3, () => connections(page, status)),
      status,
    ),
  ];
}

/** Omits idle connections, unless others wait for them. @param {Page} page @param {Element} status */
async function connections({ signal }, status) {
  const response = await get('/v1/connections', { signal });
  const blockers = new Set(response.connections.flatMap((connection) => connection.blocked_by));
  const relevant = response.connections.filter(({ state, process_id }) => state !== 'idle' || blockers.has(process_id));
  const shown = relevant.slice(0, CONNECTIONS_MAX);
  /** @param {number} id @param {boolean} terminate */
  const interrupt = async (id, terminate) => {
    const consequence = 'This rolls back the transaction of the connection, and releases its locks.';
    if (terminate && !(await confirmed('Terminate', String(id), consequence))) return null;
    await send('POST', '/v1/connections/{id}/interrupt', { parts: { id: String(id) }, body: { terminate } });
    return note(`Connection ${id} was told to ${terminate ? 'close' : 'cancel its statement'}.`);
  };
  return [
    shown.length > 0 &&
      table('PostgreSQL connections', shown, [
        ['Process', ({ process_id }) => String(process_id)],
        ['Client', ({ user, client }) => [user, h('div', { class: 'muted' }, client)]],
        ['State', ({ state, since_micros }) => [state, h('div', { class: 'muted' }, `began ${relative(since_micros)}`)]],
        ['Waits for', ({ blocked_by }) => blocked_by.join(', ')],
        ['Statement', ({ statement }) => shortened(statement ?? '', 200), 'wide'],
        [
          'Actions',
          ({ process_id, state }) =>
            has('operate') && [
              state === 'active' && action('Cancel', status, () => interrupt(process_id, false)),
              action('Terminate…', status, () => interrupt(process_id, true)),
            ],
        ],
      ]),
    note(`${count(response.connections.length, 'connection')} in all. Idle ones are listed only if others wait for them.`),
    missing(response.missing),
  ];
}

/** @param {Page} page */
async function busy({ signal }) {
  const response = await get('/v1/busy', { signal, query: { limit: 8 } });
  const { keys } = response;
  if (!keys.length)
    return [note('No key that you may read was requested in the last minute.'), missing(response.missing)];
  const most = keys[0].reads + keys[0].writes;
  return [
    table('Busiest keys', keys, [
      ['Key', ({ key }) => keyText(key), 'wide'],
      ['Table', (busy) => busy.table],
      ['Reads', ({ reads }) => number(reads), 'number'],
      ['Writes', ({ writes }) => number(writes), 'number'],
      ['Relative to the busiest', ({ reads, writes }) => bar([(reads + writes) / most, COLORS[0]])],
    ]),
    note('The counts cover this minute and the previous one. Under load, they are estimated from a sample.'),
    missing(response.missing),
  ];
}

/** @param {Page} page */
async function slow({ signal }) {
  const response = await get('/v1/slow', { signal, query: { limit: 50 } });
  const { requests, threshold_micros } = response;
  const rule =
    threshold_micros === null
      ? 'This node records no slow requests.'
      : `A request is slow if it takes ${duration(threshold_micros)} or longer.`;
  if (!requests.length) return [note(`There are none. ${rule}`), missing(response.missing)];
  return [
    note(rule),
    missing(response.missing),
    table('Slow requests', requests, [
      ['Took', ({ micros }) => duration(micros), 'number'],
      ['Why', why, 'wide'],
      ['Request', what, 'wide'],
      ['Began', ({ began_at_micros, node }) => [time(began_at_micros), h('div', { class: 'muted' }, `on ${node}`)]],
    ]),
  ];
}

/** @param {Schemas['SlowRequest']} request */
function why({ stages, micros }) {
  const parts = stages
    .filter((part) => part.micros >= micros / 20)
    .map((part) => {
      const swatch = h('span', { class: 'swatch' });
      swatch.style.background = colorOf(part.stage);
      return h(
        'div',
        {},
        swatch,
        `${duration(part.micros)} waiting for ${STAGES[part.stage]} `,
        h('span', { class: 'muted' }, `(${part.stage})`),
      );
    });
  /** @type {[number, string][]} */
  const shares = stages.map((part) => [part.micros / micros, colorOf(part.stage)]);
  return [bar(...shares), parts];
}

/** @param {Schemas['SlowRequest']} request */
function what({ operation, commands, table: name, key, client, user, statement }) {
  return [
    statement ?? operation,
    commands > 1 && ` (${number(commands)} commands)`,
    h('div', {}, name, key !== null && [' ', keyText(key)]),
    client && h('div', { class: 'muted' }, `${user ? `by ${user} ` : ''}from ${client}`),
  ];
}
