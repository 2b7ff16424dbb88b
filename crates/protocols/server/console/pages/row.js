// What is in one row, and how has it changed?

import { download, get } from '../api.js';
import { chart } from '../chart.js';
import { action, h, link, live, note, section, table } from '../dom.js';
import { count, quoted, shortened, size, text, time } from '../format.js';
import { members, unquoted } from '../json.js';
import { keyText, numeric, sketch, summary } from '../values.js';
import { following } from './following.js';

/** Longer values are cut, and offered as a download. */
const VALUE_BYTES_MAX = 64 << 10;
const VERSION_BYTES_MAX = 4 << 10;
const VERSIONS_MAX = 500;
const VERSIONS_LISTED_MAX = 50;
const FIELDS_DRAWN_MAX = 4;

/** @param {Page} page @param {string} name @param {string} key The key in base64url. */
export function row(page, name, key) {
  const content = following(page, name, (own, { described }) => {
    const options = { signal: own.signal, parts: { table: name, key }, query: { key_encoding: 'base64url' } };
    const versions = async () => section('History', `breccia history ${quoted(name)} KEY`, await versionsOf(options));
    return [live(own, 0, () => value(name, options)), described.kind === 'versioned' && live(own, 0, versions)];
  });
  return [h('p', {}, link(`All rows of ${name}`, ['tables', name])), content];
}

/** @param {string} name @param {Options} options */
async function value(name, options) {
  const route = '/v1/tables/{table}/rows/{key}';
  const found = await get(route, { ...options, query: { ...options.query, value_bytes_max: VALUE_BYTES_MAX } });
  const status = h('div', { role: 'status' });
  const save = action('Download the value', status, () =>
    download('value.bin', 'GET', route, { ...options, headers: { accept: 'application/octet-stream' } }),
  );
  const head = new Map(members(found.value));
  // Only a collection has a version, which tells its head from a string with the same text.
  const isCollection = /^redis(:|$)/.test(name) && found.version_micros !== undefined;
  const first =
    isCollection &&
    head.has('type') &&
    !head.has('members') &&
    (await get('/v1/tables/{table}/rows/{key}/members', { ...options, query: { ...options.query, limit: 100 } }));
  const command =
    typeof found.key === 'string' && found.key.length < 200
      ? `breccia get ${quoted(name)} ${quoted(found.key)}`
      : undefined;
  return section(
    'Row',
    command,
    h('p', {}, keyText(found.key)),
    found.version_micros !== undefined && note(`Version of ${time(found.version_micros)}`),
    found.expires_at_micros !== undefined && note(`Expires at ${time(found.expires_at_micros)}`),
    found.presented === undefined ? h('pre', { tabindex: 0 }, text(found.value)) : sketch(String(found.presented)),
    found.value_bytes !== undefined &&
      found.presented === undefined &&
      note(`These are the first ${size(VALUE_BYTES_MAX)} of ${size(found.value_bytes)}.`),
    first &&
      table('Members', first.members, [['First members', (member) => shortened(JSON.stringify(member), 300), 'wide']]),
    h('div', { class: 'controls' }, save),
    status,
  );
}

/** @param {Options} options */
async function versionsOf(options) {
  const query = { ...options.query, limit: VERSIONS_MAX, value_bytes_max: VERSION_BYTES_MAX };
  const { versions, next_to_micros } = await get('/v1/tables/{table}/rows/{key}/history', { ...options, query });
  if (!versions.length) return note('The row has no versions.');
  const oldestFirst = versions.toReversed();
  const numbers = oldestFirst.map(({ value }) => numbersIn(value));
  const fields = [...new Set(numbers.flatMap((found) => [...found.keys()]))].slice(0, FIELDS_DRAWN_MAX);
  /** @param {string} name @param {(at: number) => [number | null, string?]} valueAt @returns {import('../chart.js').Chart['series'][0]} */
  const series = (name, valueAt) => ({
    name,
    points: oldestFirst.map(({ version_micros }, at) => [version_micros / 1000, ...valueAt(at)]),
  });
  const lengths = series('Size', (at) => {
    const { value, value_bytes } = oldestFirst[at];
    if (value === undefined) return [null];
    return [value_bytes ?? (typeof value === 'string' ? new Blob([value]).size : atob(value.base64).length)];
  });
  const drawn = fields.map((field) => series(field, (at) => [numeric(numbers[at].get(field)), numbers[at].get(field)]));
  return [
    chart({
      title: 'The versions over time',
      kind: 'step',
      series: fields.length ? drawn : [lengths],
      x: { label: 'Time', isTime: true, until: Date.now() },
      y: fields.length ? { label: fields.length === 1 ? fields[0] : 'Value' } : { label: 'Size (bytes)', format: size },
    }),
    note(
      `${count(versions.length, 'version')}${next_to_micros === undefined ? '' : ', and older ones that are not shown'}.`,
    ),
    table('Versions', versions.slice(0, VERSIONS_LISTED_MAX), [
      ['Latest versions', ({ version_micros }) => time(version_micros)],
      [
        'Value',
        (version) => (version.value === undefined ? 'deleted' : summary({ ...version, value: version.value })),
        'wide',
      ],
    ]),
  ];
}

/** A value that is a number, or the numeric fields of a JSON object. @param {Schemas['Octets'] | undefined} value */
function numbersIn(value) {
  const fields = members(value)?.map(([name, json]) => [name, unquoted(json)]) ?? [['Value', text(value ?? '')]];
  return new Map(fields.flatMap(([name, field]) => (numeric(field) === null ? [] : [[name, field]])));
}
