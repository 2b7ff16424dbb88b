// Which replicas are being copied, which shards are being split, and which nodes have the load?

import { get, send } from '../api.js';
import { COLORS } from '../chart.js';
import { bar, facts, h, link, live, note, prose, section, table } from '../dom.js';
import { count, number, size, span } from '../format.js';
import { isCopying, topology } from './cluster.js';

const MOVES_LISTED_MAX = 200;

/** @param {Page} page */
export function movement(page) {
  const copies = { most: 0 };
  return [
    section(
      'Replicas',
      'breccia plan',
      live(page, 2, () => moves(page, copies)),
    ),
    section(
      'Splits',
      'breccia split',
      live(page, 2, () => splits(page)),
    ),
    section(
      'Load',
      'breccia plan',
      live(page, 5, () => balance(page)),
    ),
  ];
}

/** @param {Page} page @param {{ most: number }} copies The most steps that were ahead at any time. */
async function moves(page, copies) {
  const planning = send('POST', '/v1/plan', { signal: page.signal, body: {} }).then((response) => response.json());
  /** @type {[Schemas['Plan'], Awaited<ReturnType<typeof topology>>]} */
  const [plan, { nodes, shards, nameOf }] = await Promise.all([planning, topology(page)]);
  const down = new Set(nodes.filter((node) => node.unreachable).map((node) => node.id));
  const copying = shards.flatMap((shard) =>
    shard.replicas
      .filter((replica) => isCopying(replica) && !down.has(replica.node))
      .map((replica) => ({ shard, replica })),
  );
  const stuck = plan.stuck.map(({ shard, reason }) =>
    h('p', { class: 'warning' }, `${shard} cannot move: `, prose(reason)),
  );
  copies.most = plan.moves.length ? Math.max(copies.most, plan.moves.length) : 0;
  if (!plan.moves.length && !copying.length) return [note('No replica is moving.'), stuck];
  return [
    stuck,
    facts([
      ['Steps ahead', plan.moves.length, `of ${copies.most} since this page was opened`],
      ['Left to copy', size(plan.copied_bytes)],
      ['Time left', plan.seconds_min ? `at least ${span(plan.seconds_min)}` : 'Not known'],
    ]),
    bar([1 - plan.moves.length / copies.most, COLORS[0]]),
    copying.length > 0 &&
      table('Copies in progress', copying, [
        ['Being copied', ({ shard }) => shard.name],
        ['To', ({ replica }) => nameOf(replica.node)],
        ['Size', ({ shard }) => size(shard.disk_bytes), 'number'],
      ]),
    table('Next steps', plan.moves.slice(0, MOVES_LISTED_MAX), [
      ['Next step', (move) => move.action],
      ['Shard', (move) => move.shard],
      ['Node', (move) => nameOf(move.node.id)],
    ]),
  ];
}

/** @param {Page} page */
async function splits({ signal }) {
  const { shards, shards_requested, above_bytes, unfinished, blocked } = await get('/v1/splits', { signal });
  return [
    facts([
      ['Shards', shards < shards_requested ? `${shards} of ${shards_requested}` : shards],
      ['Automatic splits', above_bytes ? `above ${size(above_bytes)}` : 'off'],
    ]),
    shards < shards_requested && bar([shards / shards_requested, COLORS[0]]),
    note(
      unfinished.length
        ? `${count(unfinished.length, 'new shard')} being trimmed: ${unfinished.join(', ')}`
        : 'No shard is being split.',
    ),
    blocked.map(({ shard, reason, advice }) =>
      h('p', { class: 'warning' }, prose(`${shard} is not split yet: ${reason}. ${advice ?? ''}`)),
    ),
  ];
}

/** @param {Page} page */
async function balance({ signal }) {
  /** @type {Schemas['Plan']} */
  const { load } = await (await send('POST', '/v1/plan', { signal, body: {} })).json();
  if (!load) return [note('The load is not known.')];
  const { nodes } = await get('/v1/nodes', { signal });
  const addresses = new Map(nodes.map((node) => [node.id, node.address]));
  const busiestFirst = load.nodes.toSorted((one, other) => other.requests_per_second - one.requests_per_second);
  const total = load.nodes.reduce((sum, node) => sum + node.requests_per_second, 0);
  return [
    facts([['Balancing by load', load.enabled ? 'on' : 'off']]),
    load.notes.map((text) => h('p', { class: 'warning' }, prose(text))),
    total > 0
      ? table('Load by leader', busiestFirst, [
          ['Node', ({ node }) => link(addresses.get(node.id) || node.peer, ['cluster', node.id])],
          // The notes and actions name nodes by this address.
          ['Peer address', ({ node }) => node.peer],
          ['Leads', ({ leaders }) => count(leaders, 'shard'), 'number'],
          ['Requests/s', (node) => number(node.requests_per_second), 'number'],
          ['Share', (node) => `${Math.floor((100 * node.requests_per_second) / total)} %`, 'number'],
        ])
      : note('The cluster has no sustained load.'),
    load.actions.length > 0 &&
      table('Latest transfers and splits', load.actions, [
        ['When', (action) => `${span(action.seconds_ago)} ago`],
        ['Action', (action) => action.description, 'wide'],
      ]),
  ];
}
