// How is a table defined, and which indexes does it have?

import { get } from '../api.js';
import { COLORS } from '../chart.js';
import { bar, facts, h, live, note, prose, section, table } from '../dom.js';
import { count, period, quoted, size } from '../format.js';
import { liveName, may } from '../permissions.js';

/** Exceeds the time for which a node waits for a shard, so that the page can name a missing one. */
const INDEXES_TIMEOUT_MS = 20_000;

/** @param {Table} described */
export function definition(described) {
  const { name, kind, partition, key_template, ttl_ms, changes_ms, columns, schema } = described;
  const declared = columns.map(({ name, type }) => h('li', {}, name, ' ', h('span', { class: 'muted' }, type)));
  const untyped = columns.length
    ? [note(count(columns.length, 'column')), h('ul', { class: 'declared' }, declared)]
    : note('No columns are declared.');
  return section(
    'Definition',
    `breccia table describe ${quoted(name)}`,
    described.service && note(`The service ${described.service} defines this table and its indexes.`),
    facts([
      ['Kind', kind, kind === 'versioned' && retention(described)],
      schema?.shard_key.length ? ['Shard key', schema.shard_key.join(', ')] : ['Partition rule', partition],
      schema ? ['Primary key', schema.primary_key.join(', ') || 'None'] : ['Key template', key_template ?? 'None'],
      ['Time to live', ttl_ms ? period(ttl_ms / 1000) : 'None'],
      ['Change feed', changes_ms ? 'On' : 'Off', changes_ms && `keeps ${period(changes_ms / 1000)}`],
    ]),
    !changes_ms && name === liveName(name) && feedAdvice(name),
    schema ? typed(schema) : untyped,
  );
}

/** @param {string} name */
function feedAdvice(name) {
  const who = may('manage', name) ? 'run' : 'a user with the permission manage can run';
  return note(prose(`To turn the change feed on, ${who} \`breccia table alter ${quoted(name)} --changes 24h\`.`));
}

/** @param {Schemas['TableSchema']} schema */
function typed({ columns, uniques, checks, change }) {
  const constraints = [
    ...uniques.map(({ name, columns }) => [name, `unique (${columns.join(', ')})`]),
    ...checks.map(({ name, sql }) => [name, `check ${sql}`]),
  ];
  return [
    change !== '' && note(`A schema change is in its ${change} phase.`),
    table('Columns', columns, [
      ['Column', ({ name }) => name],
      ['Type', ({ sql_type, not_null }) => (not_null ? `${sql_type} not null` : sql_type)],
      ['Default', ({ identity, default_sql }) => (identity ? `identity (${identity})` : default_sql), 'wide'],
    ]),
    constraints.length > 0 &&
      table('Constraints', constraints, [
        ['Constraint', ([name]) => name],
        ['Rule', ([, rule]) => rule, 'wide'],
      ]),
  ];
}

/** @param {Table} described */
function retention({ keep_versions, keep_for_ms }) {
  const versions = keep_versions ? `up to ${count(keep_versions, 'version')}` : 'all versions';
  return `keeps ${versions}${keep_for_ms === undefined ? '' : `, old ones for ${period(keep_for_ms / 1000)}`}`;
}

/** @param {Page} page @param {Table} described @param {() => Promise<void>} check */
export function indexes(page, { name, columns }, check) {
  // Each request asks every shard, unless the table has no indexes.
  let [isSettled, isFirst] = [false, true];
  const load = async () => {
    // The request would fail for a table that has been dropped.
    if (!isFirst) await check();
    isFirst = false;
    const options = { signal: page.signal, parts: { table: name }, timeoutMs: INDEXES_TIMEOUT_MS };
    const { indexes } = await get('/v1/tables/{table}/indexes', options);
    isSettled = indexes.length > 0 && indexes.every(({ state }) => state !== 'building');
    if (!indexes.length) {
      const advice = prose(` To add one, run \`breccia index create ${quoted(name)} COLUMN\`.`);
      return note('The table has no indexes.', columns.length > 0 && may('manage', name) && advice);
    }
    return table('Indexes', indexes, [
      [
        'Columns',
        ({ name, columns }) => [columns.join(', '), name !== columns.join() && h('div', { class: 'muted' }, name)],
        'wide',
      ],
      ['State', ({ state }) => h('span', { class: state === 'ready' ? 'good' : 'warning' }, state)],
      ['Details', details, 'wide'],
    ]);
  };
  return section(
    'Indexes',
    `breccia index list ${quoted(name)}`,
    live(page, () => (isSettled ? 30 : 3), load),
  );
}

/** @param {Got<'/v1/tables/{table}/indexes'>['indexes'][0]} index */
function details({ state, shards, shards_ready, rows, bytes, reason }) {
  return [
    state !== 'disabled' && `built on ${shards_ready} of ${count(shards, 'shard')}`,
    bytes > 0 && `, ${size(bytes)} on disk`,
    state === 'building' && [rows ? `, ${count(rows, 'row')} read` : null, bar([shards_ready / shards, COLORS[0]])],
    reason && h('div', { class: 'warning' }, prose(reason)),
  ];
}
