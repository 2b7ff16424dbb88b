// Shows keys and values, and draws the values of monoids as what they mean.

import { COLORS, chart } from './chart.js';
import { bar, facts, h, link, table } from './dom.js';
import { base64url, number, shortened, size, text } from './format.js';
import { isJson, parts, unquoted } from './json.js';
import { timestampText } from './timestamps.js';

/** @type {[name: string, percentile: number][]} */
const PERCENTILES = [
  ['min', 0],
  ['p25', 25],
  ['p50', 50],
  ['p75', 75],
  ['p90', 90],
  ['p95', 95],
  ['p99', 99],
  ['p999', 99.9],
  ['max', 100],
];

/** @param {Schemas['Octets']} key */
export const keyText = (key) => h('span', { class: 'key' }, shortened(text(key), 200) || '(empty)');

/** @param {string} tableName @param {Schemas['Octets']} key */
export const keyLink = (tableName, key) => link(keyText(key), ['tables', tableName, base64url(key)]);

/** The number that a text spells, for a chart. @param {string | null | undefined} value */
export function numeric(value) {
  const result = value?.trim() ? Number(value) : NaN;
  return Number.isFinite(result) ? result : null;
}

/**
 * The text of a field, or null.
 * @param {string | undefined} json @param {string} type The type in SQL, or of a declared column.
 * @returns {string | null}
 */
export function fieldText(json, type) {
  if (json === undefined || json === 'null') return null;
  if (type.endsWith('[]') && json.startsWith('[')) {
    const items = parts(json).map(([, item]) => {
      const shown = fieldText(item, type.slice(0, -2)) ?? item;
      return item.startsWith('"') && !type.startsWith('json') ? JSON.stringify(shown) : shown;
    });
    return `[${items.join()}]`;
  }
  const content = unquoted(json);
  // A typed table stores some JSON, such as null, inside a string.
  if (type.startsWith('json')) return isJson(content) ? content : json;
  if (type.startsWith('timestamp')) return timestampText(content, type);
  const scale = /^(?:decimal|numeric)\(\d+,(\d+)/.exec(type)?.[1];
  const [, whole, fraction = ''] = (scale && /^(-?\d+)(?:\.(\d*))?$/.exec(content)) || [];
  return whole ? `${whole}.${fraction.replace(/0+$/, '').padEnd(Number(scale), '0')}`.replace(/\.$/, '') : content;
}

/** A field of a row. @param {string | null} shown */
export const cell = (shown) => (shown === null ? h('span', { class: 'muted' }, 'null') : shortened(shown, 200));

/** One line for a value. @param {{ value: Schemas['Octets'], value_bytes?: number, presented?: unknown }} row */
export function summary({ value, value_bytes, presented }) {
  const line = shortened(presented === undefined ? text(value) : String(presented), 200);
  return [h('span', { class: 'key' }, line), value_bytes && h('span', { class: 'muted' }, ` (${size(value_bytes)})`)];
}

/** The value of a monoid. @param {string} json @returns {Content} */
export function sketch(json) {
  if (json.startsWith('[')) {
    const items = parts(json).map(([, item]) => Object.fromEntries(parts(item)));
    const highest = Math.max(...items.map(({ score }) => Math.abs(Number(score))));
    return table('Top items', items, [
      ['Item', ({ item }) => keyText(unquoted(item)), 'wide'],
      ['Score', ({ score }) => score, 'number'],
      ['Relative to the highest', ({ score }) => bar([Math.abs(Number(score)) / highest, COLORS[0]])],
    ]);
  }
  if (!json.startsWith('{')) return facts([['Value', shortened(unquoted(json), 2000)]]);
  const presented = Object.fromEntries(parts(json));
  if (presented.estimate) {
    const error = `with a standard error of ${number(100 * Number(presented.relative_error))}%`;
    return facts([['Distinct values', `about ${number(Number(presented.estimate))}`, error]]);
  }
  const figures = facts(parts(json).map(([name, value]) => [name.replaceAll('_', ' '), shortened(value, 2000)]));
  const curve =
    'p50' in presented &&
    chart({
      title: 'The value at each percentile',
      kind: 'line',
      series: [
        { name: 'Value', points: PERCENTILES.map(([name, at]) => [at, numeric(presented[name]), presented[name]]) },
      ],
      x: { label: 'Percentile' },
      y: { label: 'Value' },
    });
  return [curve, figures];
}
