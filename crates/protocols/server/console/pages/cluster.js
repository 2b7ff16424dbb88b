// Where is each shard?

import { get, send } from '../api.js';
import { action, confirmed, facts, h, link, live, note, prose, section, table } from '../dom.js';
import { count, number, quoted, size, span, time } from '../format.js';
import { has } from '../permissions.js';
import { traffic } from './traffic.js';

/** A replica that is this many entries behind its leader is shown as moving. */
const LAG_MAX = 1000;
const SHARDS_LISTED_MAX = 500;

/** @param {Page} page */
export function cluster(page) {
  if (page.path[0]) return oneNode(page, page.path[0]);
  return [
    section(
      'Nodes',
      'breccia nodes',
      live(page, 2, () => map(page)),
    ),
    section(
      'Shards',
      'breccia shards',
      live(page, 5, () => shardList(page)),
    ),
    section(
      'The node that serves this page',
      'breccia status',
      live(page, 5, () => ownStatus(page)),
    ),
  ];
}

/** @param {Page} page */
export async function topology({ signal }) {
  const [{ nodes }, { shards }] = await Promise.all([get('/v1/nodes', { signal }), get('/v1/shards', { signal })]);
  nodes.sort((one, other) => one.address.localeCompare(other.address, 'en', { numeric: true }));
  const addresses = new Map(nodes.map((node) => [node.id, node.address]));
  return { nodes, shards, nameOf: (/** @type {string} */ id) => addresses.get(id) || id.slice(-8) };
}

/** Whether a replica is still receiving its copy of the shard. @param {Schemas['Replica']} replica */
export const isCopying = ({ votes, role, lag }) => !votes && (!role || lag === null || lag > LAG_MAX);

/** @param {Page} page */
async function map(page) {
  const { nodes, shards } = await topology(page);
  const zones = [...new Set(nodes.map((node) => node.zone))].sort();
  const samples = [
    ['leader', 'leader'],
    ['follower', 'follower'],
    ['learner', 'does not vote'],
    ['unavailable', 'unavailable'],
  ];
  return [
    h(
      'div',
      { class: 'zones' },
      zones.map((zone) =>
        h(
          'div',
          {},
          zones.some(Boolean) && h('p', {}, h('strong', {}, zone ? `Zone ${zone}` : 'No zone')),
          h(
            'div',
            { class: 'nodes' },
            nodes.filter((node) => node.zone === zone).map((node) => card(node, shards)),
          ),
        ),
      ),
    ),
    h(
      'ul',
      { class: 'replicas', 'aria-label': 'Legend' },
      samples.map(([style, label]) => h('li', { class: `replica ${style}` }, label)),
    ),
  ];
}

/** @param {Schemas['Node']} node @param {Schemas['PlacedShard'][]} shards */
function card(node, shards) {
  const replicas = shards.flatMap((shard) =>
    shard.replicas
      .filter((replica) => replica.node === node.id)
      .map((replica) => {
        const isOut = node.unreachable || replica.trouble;
        const role = isOut ? 'unavailable' : replica.role || 'learner';
        const isMoving = !isOut && (isCopying(replica) || node.leaving);
        const label = `${shard.name}: ${replica.trouble ?? role}${isMoving ? ', moving' : ''}`;
        return h(
          'li',
          { class: `replica ${role}${isMoving ? ' moving' : ''}`, title: label, 'aria-label': label },
          shard.name,
        );
      }),
  );
  return h(
    'div',
    { class: node.unreachable ? 'node down' : 'node' },
    h('h3', {}, link(node.address || node.peer, ['cluster', node.id])),
    state(node),
    node.maintenance_until_micros
      ? note(h('span', { class: 'warning' }, `In maintenance until ${time(node.maintenance_until_micros)}`))
      : null,
    h('ul', { class: 'replicas', 'aria-label': 'Replicas' }, replicas),
  );
}

/** @param {Schemas['Node']} node */
function state(node) {
  if (node.unreachable) return h('p', { class: 'critical' }, `Down: ${node.unreachable}`);
  const trouble = node.read_only
    ? `Read-only: ${node.read_only}`
    : node.leaving
      ? 'Draining'
      : !node.ready && 'Not ready';
  const details = node.version && ` · ${size(node.disk_bytes)} on disk · up ${span(node.uptime_seconds)}`;
  return note(h('span', { class: trouble ? 'warning' : 'good' }, trouble || 'Ready'), details);
}

/** @param {Page} page */
async function shardList(page) {
  const { shards, nameOf } = await topology(page);
  return [
    table('Shards', shards.slice(0, SHARDS_LISTED_MAX), [
      ['Shard', (shard) => shard.name],
      ['Slots', (shard) => shard.name !== 'meta' && `${shard.slot_first}–${shard.slot_last}`],
      ['Leader', (shard) => (shard.leader ? nameOf(shard.leader) : h('span', { class: 'critical' }, 'none'))],
      ['Replicas', (shard) => shard.replicas.length, 'number'],
      ['On disk', (shard) => size(shard.disk_bytes), 'number'],
      ['Queued writes', (shard) => number(shard.waiting), 'number'],
    ]),
    shards.length > SHARDS_LISTED_MAX &&
      note(`These are the first ${SHARDS_LISTED_MAX} of ${count(shards.length, 'shard')}.`),
  ];
}

/** @param {Page} page */
async function ownStatus({ signal }) {
  const { memory, fsync, version } = await get('/v1/status', { signal });
  return facts([
    ['Memory budget', size(memory?.budget_bytes ?? 0)],
    ['Caches', size(memory?.cache_bytes ?? 0)],
    ['Write buffers', size(memory?.write_buffer_bytes ?? 0)],
    ['Fsync', fsync],
    ['Version', version],
  ]);
}

/** @param {Page} page @param {string} id */
function oneNode(page, id) {
  const status = h('div', { role: 'status' });
  const describe = async () => {
    const { nodes, shards } = await topology(page);
    const node = nodes.find((node) => node.id === id);
    if (!node) return note('The cluster has no such node.');
    const consequence = 'Draining moves all replicas off the node, which can then be removed from the cluster.';
    const drain = action(node.leaving ? 'Cancel the drain' : 'Drain…', status, async () => {
      if (!node.leaving && !(await confirmed('Drain', node.address, consequence))) return null;
      await send('PUT', '/v1/nodes/{node}', { parts: { node: id }, body: { leaving: !node.leaving } });
      return note(node.leaving ? 'The node stays in the cluster.' : 'The node is being drained.');
    });
    const addresses = facts([
      ['gRPC and REST', node.address],
      ['Redis', node.resp],
      ['Peers', node.peer],
      ['Version', node.version],
    ]);
    return [
      card(node, shards),
      addresses,
      has('operate') &&
        h('div', { class: 'controls' }, drain, note(prose(`\`breccia drain ${quoted(node.peer || id)}\``))),
    ];
  };
  return [
    section('Node', 'breccia nodes', live(page, 2, describe), status),
    section(
      'Requests in the last day',
      undefined,
      live(page, 60, () => traffic(page, 'day', id)),
    ),
  ];
}
