// Which rows does a table have?

import { get } from '../api.js';
import { address, failure, fill, form, h, link, note, section, table } from '../dom.js';
import { base64url, count, quoted, time } from '../format.js';
import { fromReadable, may, prefixes } from '../permissions.js';
import { cell, isObject, keyLink, parsed, summary } from '../values.js';

const PAGE_ROWS = 25;
const PREVIEW_BYTES = 400;
/** Only a whole value can be split into columns. */
const COLUMNS_PREVIEW_BYTES = 64 << 10;

/** @param {Page} page @param {Schemas['Table']} described */
export async function rows({ signal, query }, { name, kind, columns }) {
  const parts = { table: name };
  const prefix = h('input', { type: 'search', value: query.get('prefix') ?? prefixes('read', name)[0] });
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
    sql: `select ${columns.length ? '* exclude (_value)' : '*'} ${fromReadable(name)} limit 100`,
  });
  const controls = form(
    {},
    [h('label', {}, 'Keys that begin with', prefix), h('button', {}, 'Show'), h('p', {}, sql)],
    load,
  );
  return section('Rows', `breccia scan ${quoted(name)}`, readablePrefixes(name), controls, timeline, found);
}

/** @param {string} name */
function readablePrefixes(name) {
  const links = prefixes('read', name).map((prefix, at) => [
    at > 0 && ' or ',
    link(prefix, ['tables', name], { prefix }),
  ]);
  return !may('read', name) && note('You may read the keys that begin with ', links);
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
