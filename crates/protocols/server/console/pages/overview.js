// Is the cluster healthy, and what is it doing?

import { get } from '../api.js';
import { facts, h, link, live, prose, section } from '../dom.js';
import { count, duration, relative, size } from '../format.js';
import { keyText } from '../values.js';
import { reasonOf } from './activity.js';
import { traffic } from './traffic.js';

/** @param {Page} page */
export function overview(page) {
  return [
    section(
      'Health',
      'breccia doctor',
      h(
        'div',
        { class: 'current' },
        live(page, 2, () => health(page)),
      ),
      live(page, 5, () => findings(page)),
    ),
    section('At a glance', 'breccia stats', live(page, 10, glance(page))),
    section(
      'Requests in the last hour',
      undefined,
      live(page, 10, () => traffic(page, 'hour')),
    ),
  ];
}

/** @param {Page} page */
async function health({ signal }) {
  const [{ nodes, replicas_wanted }, { shards }] = await Promise.all([
    get('/v1/nodes', { signal }),
    get('/v1/shards', { signal }),
  ]);
  const down = nodes.filter((node) => node.unreachable);
  const unready = nodes.filter((node) => !node.unreachable && !node.ready);
  const leaderless = shards.filter((shard) => !shard.leader);
  const named = (/** @type {Schemas['Node'][]} */ some) => some.map((node) => node.address || node.peer).join(', ');
  const problems = [
    down.length > 0 &&
      `${down.length} of ${count(nodes.length, 'node')} ${down.length === 1 ? 'is' : 'are'} down: ${named(down)}.`,
    leaderless.length > 0 &&
      `${count(leaderless.length, 'shard')} ${leaderless.length === 1 ? 'has' : 'have'} no leader.`,
    unready.length > 0 && `Not ready: ${named(unready)}.`,
  ].filter(Boolean);
  const style = leaderless.length ? 'critical' : problems.length ? 'warning' : 'good';
  const fine =
    nodes.length === 1
      ? 'The node is up and serving requests.'
      : `All ${nodes.length} nodes are up and serving requests.`;
  const bytes = nodes.reduce((sum, node) => sum + node.disk_bytes, 0);
  const versions = [...new Set(nodes.map((node) => node.version).filter(Boolean))];
  const details = [
    count(shards.filter((shard) => shard.name !== 'meta').length, 'shard'),
    `${count(Math.min(replicas_wanted, nodes.length), 'replica')} each`,
    ...(versions.length ? [`${size(bytes)} on disk`, `version ${versions.join(' and ')}`] : []),
  ];
  return [
    h('p', { class: `verdict ${style}` }, problems.join(' ') || fine),
    h(
      'p',
      {},
      link(count(nodes.length, 'node'), ['cluster']),
      details.map((detail) => ` · ${detail}`),
    ),
  ];
}

/** @param {Page} page */
async function findings({ signal }) {
  const [{ findings }, { nodes }] = await Promise.all([get('/v1/doctor', { signal }), get('/v1/nodes', { signal })]);
  // Findings name a node by its peer address, and the console by the address for clients.
  const subjects = new Map(nodes.map((node) => [`node ${node.peer}`, `node ${node.address || node.peer}`]));
  const items = findings
    .slice(0, 100)
    .map(({ severity, subject, message, what_to_do }) =>
      h(
        'li',
        {},
        h(
          'p',
          {},
          h('strong', { class: severity === 'info' ? 'muted' : severity }, severity),
          ` ${subjects.get(subject) ?? subject}: `,
          prose(message),
        ),
        what_to_do && h('p', { class: 'muted' }, prose(what_to_do)),
      ),
    );
  return items.length > 0 && h('ul', { class: 'findings' }, items);
}

/** @param {Page} page @returns {() => Promise<Content>} */
function glance({ signal }) {
  // The sizes of tables are read from the disks, so they are not refreshed.
  const stats = get('/v1/stats', { signal, timeoutMs: 30_000 }).catch(() => null);
  return async () => {
    const [
      {
        keys: [busiest],
      },
      {
        requests: [slow],
      },
      backups,
    ] = await Promise.all([
      get('/v1/busy', { signal, query: { limit: 1 } }),
      get('/v1/slow', { signal, query: { limit: 1 } }),
      get('/v1/backups/status', { signal }).catch(() => null),
    ]);
    const [largest, backup] = [(await stats)?.tables[0], backups?.last_complete];
    const about = largest?.total.estimated ? 'about ' : '';
    return facts([
      [
        'Largest table',
        link(largest?.name ?? 'Not known', ['tables']),
        largest && `${about}${count(largest.total.rows, 'row')}, ${size(largest.total.bytes)} before compression`,
      ],
      [
        'Busiest key',
        link(busiest ? keyText(busiest.key) : 'None', ['activity']),
        busiest &&
          `in table ${busiest.table}; ${count(busiest.reads + busiest.writes, 'request')} in the last 1–2 minutes`,
      ],
      [
        'Latest slow request',
        link(slow ? duration(slow.micros) : 'None', ['activity']),
        slow && `${relative(slow.began_at_micros)}; mostly waited for ${reasonOf(slow.stages[0]?.stage)}`,
      ],
      [
        'Last backup',
        link(backup ? relative(backup.taken_at_micros) : backups ? 'None' : 'Not known', ['backups']),
        backup && size(backup.bytes),
      ],
    ]);
  };
}
