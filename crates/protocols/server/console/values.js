// Shows keys and values, and draws the values of monoids as what they mean.

import { COLORS, chart } from './chart.js';
import { bar, facts, h, link, table } from './dom.js';
import { base64url, number, shortened, size, text } from './format.js';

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

/** @param {unknown} value @returns {value is Record<string, unknown>} */
export const isObject = (value) => typeof value === 'object' && value !== null && !Array.isArray(value);

/**
 * Keeps a number as text if JavaScript would round it.
 * @param {string} _name @param {unknown} value @param {{ source?: string }} [context]
 */
export function keepDigits(_name, value, context) {
  return typeof value === 'number' && context?.source && context.source.length > 15 ? context.source : value;
}

/** Parses a value if it is JSON. @param {Schemas['Octets'] | undefined} value @returns {unknown} */
export function parsed(value) {
  try {
    return typeof value === 'string' ? JSON.parse(value, keepDigits) : undefined;
  } catch {
    return undefined;
  }
}

/** A value as a number, if it is one or spells one. @param {unknown} value */
export function numeric(value) {
  const result = typeof value === 'number' || (typeof value === 'string' && value.trim()) ? Number(value) : NaN;
  return Number.isFinite(result) ? result : null;
}

/** A field of a row. @param {unknown} value */
export function cell(value) {
  if (value === null || value === undefined) return h('span', { class: 'muted' }, 'null');
  return shortened(typeof value === 'string' ? value : JSON.stringify(value), 200);
}

/** One line for a value. @param {{ value: Schemas['Octets'], value_bytes?: number, presented?: unknown }} row */
export function summary({ value, value_bytes, presented }) {
  const line = shortened(presented === undefined ? text(value) : JSON.stringify(presented), 200);
  return [h('span', { class: 'key' }, line), value_bytes && h('span', { class: 'muted' }, ` (${size(value_bytes)})`)];
}

/** The value of a monoid. @param {unknown} presented @returns {Content} */
export function sketch(presented) {
  if (Array.isArray(presented)) {
    /** @type {{ score: number, item: unknown }[]} */
    const items = presented;
    const highest = Math.max(...items.map(({ score }) => Math.abs(score)));
    return table('Top items', items, [
      ['Item', ({ item }) => keyText(typeof item === 'string' ? item : JSON.stringify(item)), 'wide'],
      ['Score', ({ score }) => number(score), 'number'],
      ['Relative to the highest', ({ score }) => bar([Math.abs(score) / highest, COLORS[0]])],
    ]);
  }
  if (!isObject(presented)) return facts([['Value', shortened(String(presented), 2000)]]);
  if (typeof presented.estimate === 'number') {
    const error = `with a standard error of ${number(100 * Number(presented.relative_error))}%`;
    return facts([['Distinct values', `about ${number(presented.estimate)}`, error]]);
  }
  const figures = facts(
    Object.entries(presented).map(([name, value]) => {
      const shown = typeof value === 'number' ? number(value) : JSON.stringify(value);
      return [name.replaceAll('_', ' '), shortened(shown, 2000)];
    }),
  );
  const curve =
    'p50' in presented &&
    chart({
      title: 'The value at each percentile',
      kind: 'line',
      series: [{ name: 'Value', points: PERCENTILES.map(([name, at]) => [at, numeric(presented[name])]) }],
      x: { label: 'Percentile' },
      y: { label: 'Value' },
    });
  return [curve, figures];
}
