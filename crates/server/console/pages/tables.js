// What fills the disks, and what is in each table?

import { ApiError, get, LONG_TIMEOUT_MS, send } from '../api.js';
import { COLORS, chart } from '../chart.js';
import {
  action,
  address,
  bar,
  facts,
  failure,
  fill,
  form,
  h,
  link,
  live,
  missing,
  note,
  section,
  table,
} from '../dom.js';
import { base64url, count, number, quoted, size, time } from '../format.js';
import { cell, isObject, keyLink, parsed, summary } from '../values.js';
import { row } from './row.js';

const PAGE_ROWS = 25;
const PREVIEW_BYTES = 400;
/** Only a whole value can be split into columns. */
const COLUMNS_PREVIEW_BYTES = 64 << 10;
const SAMPLING_TIMEOUT_MS = 30_000;

/** @param {Page} page */
export function tables(page) {
  const [name, key] = page.path;
  if (key !== undefined) return row(page, name, key);
  if (!name)
    return section(
      'Largest first',
      'breccia stats',
      live(page, 0, () => list(page)),
    );
  if (isPrevious(name))
    return [sizes(page, name), note(`A publish replaced these rows. To read them, query "${name}" in SQL.`)];
  return [sizes(page, name), live(page, 0, () => rows(page, name))];
}

/** @param {string} name */
const isPrevious = (name) => name.endsWith(':previous');

/** Marks the figures that are estimates. @param {Schemas['Contents']} contents @param {string} figure */
const marked = ({ estimated }, figure) => (estimated && !/^0\b/.test(figure) ? `~${figure}` : figure);

/** @param {Page} page */
async function list({ signal }) {
  const stats = await get('/v1/stats', { signal, timeoutMs: SAMPLING_TIMEOUT_MS }).catch((error) => {
    if (error instanceof ApiError && error.status === 403) return null;
    throw error;
  });
  if (!stats) {
    const { tables = [] } = await get('/v1/tables', { signal });
    const names = table('Tables', tables, [
      ['Table', ({ name }) => link(name, ['tables', name])],
      ['Kind', ({ kind }) => kind],
    ]);
    return [names, note('Sizes require the permission observe.')];
  }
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
    h('div', { class: 'controls' }, exactly, isPrevious(name) ? null : compact),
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
    [total.estimated ? 'Largest sampled rows' : 'Largest rows', ({ key }) => keyLink(name, key), 'wide'],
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

/** @param {Page} page @param {string} name */
async function rows({ signal, query }, name) {
  const parts = { table: name };
  const { kind, columns } = await get('/v1/tables/{table}', { signal, parts });
  const prefix = h('input', { type: 'search', value: query.get('prefix') ?? '' });
  const [found, timeline] = [h('div'), h('div', { class: 'controls' })];
  let asOf = query.get('at') ?? '';
  let latest = 0;
  /** @param {string} [cursor] */
  const load = async (cursor) => {
    const request = ++latest;
    history.replaceState(null, '', address(['tables', name], { prefix: prefix.value, at: asOf }));
    const range = { key_encoding: 'base64url', prefix: base64url(prefix.value), as_of_micros: asOf || null, cursor };
    const shown = await get('/v1/tables/{table}/rows', {
      signal,
      parts,
      query: { ...range, limit: PAGE_ROWS, value_bytes_max: columns.length ? COLUMNS_PREVIEW_BYTES : PREVIEW_BYTES },
    }).then((page) => {
      if (kind === 'versioned' && !timeline.hasChildNodes()) addSlider(page.rows).catch(() => null);
      const next = h('button', { type: 'button' }, `Next ${count(PAGE_ROWS, 'row')}`);
      next.addEventListener('click', () => load(page.cursor).then(() => found.querySelector('a')?.focus()));
      return [
        page.rows.length ? rowTable(name, columns, page.rows) : note('There are no such rows.'),
        page.cursor && h('div', { class: 'controls' }, next),
      ];
    }, failure);
    if (request === latest) fill(found, shown);
  };
  /** The slider begins at the oldest version that the first rows reveal. @param {Schemas['Row'][]} first */
  const addSlider = async (first) => {
    if (!first.length) return;
    const options = {
      signal,
      parts: { ...parts, key: base64url(first[0].key) },
      query: { key_encoding: 'base64url', value_bytes_max: 0 },
    };
    const { versions } = await get('/v1/tables/{table}/rows/{key}/history', options);
    const oldest = Math.min(...[...first, ...versions].map(({ version_micros }) => version_micros ?? Infinity));
    fill(
      timeline,
      slider(oldest, asOf, (micros) => {
        asOf = micros;
        load();
      }),
    );
  };
  await load();
  const sql = link('Query with SQL', ['query'], {
    sql: `select ${columns.length ? '* exclude (_value)' : '*'} from "${name}" limit 100`,
  });
  const controls = form(
    {},
    [h('label', {}, 'Keys that begin with', prefix), h('button', {}, 'Show'), h('p', {}, sql)],
    load,
  );
  return section(`Rows (${kind})`, `breccia scan ${quoted(name)}`, controls, timeline, found);
}

/** @param {string} name @param {Schemas['Column'][]} declared @param {Schemas['Row'][]} found */
function rowTable(name, declared, found) {
  const rows = found.map((row) => ({ ...row, ...split(row, declared) }));
  /** @type {[string, (row: typeof rows[0]) => Content, ('wide' | 'number')?][]} */
  const columns = [['Key', ({ key }) => keyLink(name, key), 'wide']];
  const shown = rows.some(({ fields }) => fields) ? declared : [];
  for (const { name, type } of shown) {
    const style = /^(integer|float|decimal)/.test(type) ? 'number' : undefined;
    columns.push([name, ({ fields }) => fields && cell(padded(fields.get(name), type)), style]);
  }
  if (rows.some(({ rest }) => rest))
    columns.push([shown.length ? 'Other content' : 'Value', ({ rest }) => rest, 'wide']);
  if (rows.some((row) => row.version_micros !== undefined))
    columns.push(['Version', (row) => row.version_micros !== undefined && time(row.version_micros)]);
  if (rows.some((row) => row.expires_at_micros))
    columns.push(['Expires', (row) => row.expires_at_micros && time(row.expires_at_micros)]);
  return table('Rows', rows, columns);
}

/**
 * The fields of a row, and whatever its declared columns do not show.
 * @param {Schemas['Row']} row @param {Schemas['Column'][]} declared
 * @returns {{ fields?: Map<string, unknown>, rest: Content }}
 */
function split(row, declared) {
  const value = declared.length > 0 && parsed(row.value);
  if (!isObject(value)) return { rest: summary(row) };
  const others = Object.entries(value).filter(([field]) => !declared.some(({ name }) => name === field));
  const rest = others.length > 0 && summary({ value: JSON.stringify(Object.fromEntries(others)) });
  return { fields: new Map(Object.entries(value)), rest };
}

/** Restores the trailing zeros of a decimal. @param {unknown} value @param {string} type */
function padded(value, type) {
  const scale = Number(/^decimal\(\d+,(\d+)/.exec(type)?.[1]);
  const digits = typeof value === 'number' && /^(-?\d+)\.?(\d*)$/.exec(String(value));
  return scale && digits ? `${digits[1]}.${digits[2].padEnd(scale, '0')}` : value;
}

/** @param {number} oldest @param {string} chosen Microseconds, or empty for now. @param {(micros: string) => void} onChange */
function slider(oldest, chosen, onChange) {
  const [steps, length] = [200, Date.now() * 1000 - oldest];
  const input = h('input', {
    type: 'range',
    min: 0,
    max: steps,
    value: chosen ? (steps * (Number(chosen) - oldest)) / length : steps,
  });
  const micros = () =>
    input.valueAsNumber < steps ? String(Math.round(oldest + (length * input.valueAsNumber) / steps)) : '';
  const label = h('span');
  /** @param {string} at */
  const describe = (at) => {
    label.textContent = `As of ${at ? time(Number(at)) : 'now'}`;
    input.setAttribute('aria-valuetext', label.textContent);
  };
  describe(chosen);
  input.addEventListener('input', () => describe(micros()));
  input.addEventListener('change', () => onChange(micros()));
  return h('label', { class: 'full' }, label, input);
}
