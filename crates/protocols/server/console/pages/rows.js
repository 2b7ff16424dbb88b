// Which rows does a table have?

import { get } from '../api.js';
import { address, failure, fill, form, h, link, note, section, table } from '../dom.js';
import { base64url, count, quoted, time } from '../format.js';
import { members } from '../json.js';
import { fromReadable, may, prefixes } from '../permissions.js';
import { cell, fieldText, keyLink, summary } from '../values.js';
import { keyPrefix, searchFields } from './search.js';

const PAGE_ROWS = 25;
const PREVIEW_BYTES = 400;
/** Only a whole value can be split into columns. */
const COLUMNS_PREVIEW_BYTES = 64 << 10;

/**
 * The address holds the search, the time `at`, and the key `from` at which the page begins.
 * @param {Page} page @param {Table} described
 */
export async function rows({ signal }, described) {
  const { name, kind } = described;
  const parts = { table: name };
  let state = Object.fromEntries(new URLSearchParams(location.hash.replace(/^[^?]*/, '')));
  const search = searchFields(described, state, 'Keys that begin with');
  const [found, timeline] = [h('div'), h('div', { class: 'controls' })];
  let latest = 0;
  /** @param {Record<string, string>} next @param {'pushState' | 'replaceState'} [record] */
  const go = (next, record = 'pushState') => {
    const target = address(['tables', name], next);
    if (target !== location.hash) history[record](null, '', target);
    state = next;
    return load();
  };
  /** @param {string} label @param {() => Promise<Schemas['Octets']>} firstKey */
  const turn = (label, firstKey) => {
    const button = h('button', { type: 'button' }, label);
    button.addEventListener('click', async () => {
      const request = ++latest;
      try {
        const from = base64url(await firstKey());
        if (request !== latest || signal.aborted) return;
        await go({ ...state, from });
        found.querySelector('a')?.focus();
      } catch (error) {
        found.append(failure(error));
      }
    });
    return button;
  };
  const previousKey = async () => {
    const earlier = await scan(described, state, signal, true);
    return earlier.next === undefined ? '' : (earlier.rows.at(-1)?.key ?? '');
  };
  const load = async () => {
    const request = ++latest;
    const shown = await scan(described, state, signal, false).then(({ rows, next }) => {
      if (kind === 'versioned' && !timeline.hasChildNodes()) addSlider(rows).catch(() => null);
      const buttons = [
        state.from ? turn(`Previous ${count(PAGE_ROWS, 'row')}`, previousKey) : null,
        next !== undefined && turn(`Next ${count(PAGE_ROWS, 'row')}`, async () => next),
      ];
      return [
        rows.length ? rowTable(described, rows) : note('There are no such rows.'),
        buttons.some(Boolean) && h('div', { class: 'controls' }, buttons),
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
      slider(oldest, state.at ?? '', (at) => go({ ...state, at }, 'replaceState')),
    );
  };
  await load();
  const sql = link('Query with SQL', ['query'], { sql: `select * ${fromReadable(name)} limit 100` });
  const controls = form(
    { 'aria-label': 'Search rows' },
    [search.labels, h('button', {}, 'Show'), h('p', {}, sql)],
    () => go({ ...search.read(), at: state.at ?? '' }),
  );
  return section('Rows', `breccia scan ${quoted(name)}`, readablePrefixes(name), controls, timeline, found);
}

/**
 * Reads the rows of a page, or backward those before it, and the key that follows them if there is one.
 * @param {Table} described @param {Record<string, string>} state @param {AbortSignal} signal
 * @param {boolean} reverse
 */
async function scan(described, state, signal, reverse) {
  const { prefix, isWhole } = keyPrefix(described, state);
  const bounds = reverse
    ? { to: state.from }
    : { from: state.from || null, to: isWhole ? base64url(`${prefix}\0`) : null };
  const query = {
    ...bounds,
    key_encoding: 'base64url',
    prefix: base64url(prefix),
    reverse,
    as_of_micros: state.at || null,
    value_bytes_max: reverse ? 0 : described.columns.length ? COLUMNS_PREVIEW_BYTES : PREVIEW_BYTES,
  };
  /** @type {Schemas['Row'][]} */
  const rows = [];
  /** @type {string | undefined} */
  let cursor;
  // A node returns fewer rows if they are large.
  do {
    const options = {
      signal,
      parts: { table: described.name },
      query: { ...query, limit: PAGE_ROWS + 1 - rows.length, cursor },
    };
    const page = await get('/v1/tables/{table}/rows', options);
    rows.push(...page.rows);
    cursor = page.cursor;
  } while (cursor && rows.length < 2);
  const next = cursor || rows.length > PAGE_ROWS ? rows.pop()?.key : undefined;
  return { rows, next };
}

/** @param {string} name */
function readablePrefixes(name) {
  const links = prefixes('read', name).map((prefix, at) => [
    at > 0 && ' or ',
    link(prefix, ['tables', name], { prefix }),
  ]);
  return !may('read', name) && note('You may read the keys that begin with ', links);
}

/** @param {Table} described @param {Schemas['Row'][]} found */
function rowTable({ name, schema, columns: untyped }, found) {
  const declared = schema?.columns.map(({ name, sql_type }) => ({ name, type: sql_type })) ?? untyped;
  const rows = found.map((row) => ({ ...row, ...split(row, declared) }));
  /** @type {[string, (row: typeof rows[0]) => Content, ('wide' | 'number')?][]} */
  const columns = [['Key', ({ key }) => keyLink(name, key), 'wide']];
  const shown = rows.some(({ fields }) => fields) ? declared : [];
  for (const { name, type } of shown) {
    const style = /^(smallint|integer|bigint|float|real|double|decimal|numeric)/.test(type) ? 'number' : undefined;
    columns.push([
      name,
      ({ fields }) => fields && cell(fieldText(fields.get(name), type === 'json' && !schema ? '' : type)),
      style,
    ]);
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
 * @param {Schemas['Row']} row @param {{ name: string }[]} declared
 * @returns {{ fields?: Map<string, string>, rest: Content }}
 */
function split(row, declared) {
  const fields = declared.length > 0 && members(row.value);
  if (!fields) return { rest: summary(row) };
  const others = fields
    .filter(([field]) => !declared.some(({ name }) => name === field))
    .map(([field, json]) => `${JSON.stringify(field)}:${json}`);
  return { fields: new Map(fields), rest: others.length > 0 && summary({ value: `{${others.join()}}` }) };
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
