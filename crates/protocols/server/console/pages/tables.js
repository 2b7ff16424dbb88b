// What fills the disks, and what is in each table?

import { get, LONG_TIMEOUT_MS, send } from '../api.js';
import { COLORS, chart } from '../chart.js';
import { action, bar, facts, fill, h, link, live, missing, note, section, table } from '../dom.js';
import { number, quoted, shortened, size } from '../format.js';
import { fromReadable, has, liveName, may, mayReadSome } from '../permissions.js';
import { keyLink, keyText } from '../values.js';
import { copies } from './copies.js';
import { definition, indexes } from './definition.js';
import { feed } from './feed.js';
import { following, isPrevious } from './following.js';
import { row } from './row.js';
import { rows } from './rows.js';

const SAMPLING_TIMEOUT_MS = 30_000;

/** @param {Page} page */
export function tables(page) {
  const [name, key] = page.path;
  if (key !== undefined) return row(page, name, key);
  if (name) return following(page, name, isPrevious(name) ? previousCopy : oneTable);
  if (has('observe'))
    return section(
      'Largest first',
      'breccia stats',
      live(page, 0, () => listBySize(page)),
    );
  return section(
    'Your tables',
    'breccia table list',
    live(page, 0, () => listByName(page)),
  );
}

/** @param {Page} page @param {Followed} followed */
function oneTable(page, { described, latest, check }) {
  const { name } = described;
  const isRedis = /^redis(:|$)/.test(name);
  return [
    definition(described),
    !described.service && !described.kind.startsWith('monoid') && indexes(page, described, check),
    !described.service && !isRedis && copies(page, liveName(name), latest),
    has('observe') && sizes(page, name),
    mayReadSome(name) ? live(page, 0, () => rows(page, described)) : unreadable(name),
    described.changes_ms !== undefined && mayReadSome(name) && feed(page, described),
  ];
}

/** @param {Page} page @param {Followed} followed */
function previousCopy(page, { latest }) {
  const [name] = page.path;
  const sql = link('Query with SQL', ['query'], { sql: `select * ${fromReadable(name)} limit 100` });
  return [
    copies(page, liveName(name), latest),
    has('observe') && sizes(page, name),
    mayReadSome(name) ? note('Only SQL can read the rows that a publish has replaced. ', sql) : unreadable(name),
  ];
}

/** @param {string} name */
function unreadable(name) {
  const needed = name === liveName(name) ? 'permission read' : 'permissions read and manage';
  return note(`To see the rows, you need the ${needed} on ${liveName(name)}.`);
}

/** Marks the figures that are estimates. @param {Schemas['Contents']} contents @param {string} figure */
const marked = ({ estimated }, figure) => (estimated && !/^0\b/.test(figure) ? `~${figure}` : figure);

/** @param {Page} page */
async function listByName({ signal }) {
  const { tables = [] } = await get('/v1/tables', { signal });
  const usable = tables.filter(({ name }) => name === liveName(name) || may('manage', name));
  if (!usable.length) return note('You have no permission on any table.');
  return table('Tables', usable, [
    ['Table', ({ name }) => link(name, ['tables', name])],
    ['Kind', ({ kind }) => kind],
    ['Columns', ({ columns }) => shortened(columns.map(({ name }) => name).join(', '), 200), 'wide'],
  ]);
}

/** @param {Page} page */
async function listBySize({ signal }) {
  const stats = await get('/v1/stats', { signal, timeoutMs: SAMPLING_TIMEOUT_MS });
  if (!stats.tables.length) return note('You have no permission on any table.');
  const largest = stats.tables[0].total.bytes;
  return [
    table('Tables', stats.tables, [
      ['Table', ({ name }) => link(name, ['tables', name])],
      ['Size', ({ total }) => marked(total, size(total.bytes)), 'number'],
      ['Relative size', ({ total }) => bar([total.bytes / largest, COLORS[0]])],
      ['Rows', ({ total }) => marked(total, number(total.rows)), 'number'],
      ['On disk', ({ total }) => size(total.disk_bytes), 'number'],
      ['Expired or old', ({ total }) => marked(total, size(total.expired_bytes + total.old_version_bytes)), 'number'],
      ['Deletions', ({ total }) => marked(total, number(total.deletions)), 'number'],
      ['Kind', ({ kind }) => kind],
    ]),
    note(
      'The figures are for one replica. Size is before compression, and ~ marks an estimate. Recent writes are not on disk yet, except in the log.',
    ),
    missing(stats.missing),
  ];
}

/** @param {Page} page @param {string} name */
function sizes(page, name) {
  const [figures, status] = [h('div'), h('div', { role: 'status' })];
  /** @param {boolean} exact */
  const measure = async (exact) => {
    const timeoutMs = exact ? LONG_TIMEOUT_MS : SAMPLING_TIMEOUT_MS;
    const stats = await get('/v1/stats', { signal: page.signal, query: { table: name, exact }, timeoutMs });
    return [stats.tables.map(contents), missing(stats.missing)];
  };
  const exactly = action('Count exactly', status, async () => {
    fill(figures, await measure(true));
    return null;
  });
  const compact = action('Compact now', status, async () => {
    const options = { parts: { table: name }, body: {}, timeoutMs: LONG_TIMEOUT_MS };
    /** @type {Schemas['Compaction']} */
    const done = await (await send('POST', '/v1/tables/{table}/compact', options)).json();
    const sum = (/** @type {'before_bytes' | 'after_bytes'} */ field) =>
      size(done.replicas.reduce((sum, replica) => sum + replica[field], 0));
    fill(figures, await measure(false));
    return [
      note(`All replicas together took about ${sum('before_bytes')} on disk, and now take ${sum('after_bytes')}.`),
      missing(done.missing),
    ];
  });
  fill(
    figures,
    live(page, 0, () => measure(false)),
  );
  return section(
    'Size',
    `breccia stats ${quoted(name)}`,
    figures,
    h('div', { class: 'controls' }, exactly, has('operate') && !isPrevious(name) && compact),
    status,
  );
}

/** @param {Schemas['TableStats']} stats */
function contents({ name, total, shards, largest }) {
  const most = Math.max(1, ...shards.map(({ contents }) => contents.bytes));
  const power = Math.min(3, Math.floor(Math.log2(most) / 10));
  const byShard = chart({
    title: 'Size by shard',
    kind: 'bar',
    series: [{ name: 'Size', points: shards.map(({ contents }, at) => [at, contents.bytes / 1024 ** power]) }],
    x: { label: 'Shard', names: shards.map(({ shard }) => shard) },
    y: { label: `Size (${['B', 'KiB', 'MiB', 'GiB'][power]})`, format: (units) => size(units * 1024 ** power) },
    height: 190,
  });
  const keys = table('Largest rows', largest.slice(0, 5), [
    [
      total.estimated ? 'Largest sampled rows' : 'Largest rows',
      ({ key }) => (isPrevious(name) ? keyText(key) : keyLink(name, key)),
      'wide',
    ],
    ['Size', ({ bytes }) => size(bytes), 'number'],
  ]);
  return [
    facts([
      ['Rows', marked(total, number(total.rows))],
      ['Size', marked(total, size(total.bytes))],
      ['On disk', size(total.disk_bytes)],
      ['Expired', marked(total, size(total.expired_bytes))],
      ['Old versions', marked(total, size(total.old_version_bytes))],
      ['Deletions', marked(total, number(total.deletions))],
    ]),
    total.bytes > 0 && h('div', { class: 'columns' }, byShard, largest.length > 0 && keys),
  ];
}
