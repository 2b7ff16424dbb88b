// Which keys are hot, why were requests slow, and who waits for whom?

import { get, send } from '../api.js';
import { COLORS } from '../chart.js';
import { action, bar, confirmed, h, live, missing, note, section, table } from '../dom.js';
import { duration, number, relative, shortened, time } from '../format.js';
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

/** @param {Page} page @param {Element} status */
async function connections({ signal }, status) {
  const { connections: all, missing: nodes } = await get('/v1/connections', { signal });
  /** @param {string} id @param {boolean} terminate */
  const interrupt = async (id, terminate) => {
    if (terminate && !(await confirmed('Terminate', id, 'This rolls back its transaction.'))) return null;
    await send('POST', '/v1/connections/{id}/interrupt', { parts: { id }, body: { terminate } });
    return note(`Interrupted ${id}.`);
  };
  /** @param {Schemas['ClientConnection']} connection */
  const actions = ({ process_id: id }) =>
    has('operate') && [
      action('Cancel', status, () => interrupt(`${id}`, false)),
      action('Terminate…', status, () => interrupt(`${id}`, true)),
    ];
  return [
    note(`${all.length} open; the list has up to 50, oldest transactions first.`),
    table('Connections', all.slice(0, 50), [
      ['Process', (it) => `${it.process_id}`],
      ['User', (it) => it.user],
      ['State', (it) => `${it.state}, ${relative(it.since_micros)}`],
      ['Waits for', (it) => it.blocked_by.join(', ')],
      ['Statement', (it) => shortened(it.statement ?? '', 200), 'wide'],
      ['Actions', actions],
    ]),
    missing(nodes),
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
