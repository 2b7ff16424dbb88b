// Which keys does a search mean? A typed table is searched by the columns of its key, and any other by a prefix.

import { h } from '../dom.js';
import { prefixes } from '../permissions.js';
import { parseTimestamp, utcClock } from '../timestamps.js';

/** @param {Table} described */
function keyColumns({ schema }) {
  return (schema?.primary_key ?? []).flatMap((key) => schema?.columns.filter(({ name }) => name === key) ?? []);
}

/** @param {string} type */
const isText = (type) => /^(text|character|bpchar|name)/.test(type);

/**
 * The fields of a search form, and a function that reads them.
 * @param {Table} described @param {Search} initial @param {string} prefixLabel
 */
export function searchFields(described, initial, prefixLabel) {
  const columns = keyColumns(described);
  const named = columns.map(({ name, sql_type }, at) => [
    `key.${name}`,
    `${name} ${at === columns.length - 1 && isText(sql_type) ? 'begins with' : 'is'}`,
  ]);
  const values = /** @type {Search} */ ({ prefix: prefixes('read', described.name)[0], ...initial });
  const fields = (named.length ? named : [['prefix', prefixLabel]]).map(([name, label]) => {
    const input = h('input', { type: 'search', name, value: values[name] });
    return { input, label: h('label', {}, label, input) };
  });
  return {
    labels: fields.map(({ label }) => label),
    read: () => Object.fromEntries(fields.map(({ input }) => [input.name, input.value])),
  };
}

/**
 * The prefix of the stored keys that a search means, and whether it must be the whole key. This mirrors the
 * spelling in `schema/src/key.rs`.
 * @param {Table} described @param {Search} search
 */
export function keyPrefix(described, search) {
  const columns = keyColumns(described);
  const values = columns.map(({ name }) => search[`key.${name}`] ?? '');
  const count = values.findLastIndex(Boolean) + 1;
  if (!count) return { prefix: search.prefix || prefixes('read', described.name)[0], isWhole: false };
  const isTemplate = Boolean(described.schema?.keys_follow_template);
  const separators = isTemplate ? literals(described.key_template ?? '') : ['', ...columns.slice(1).map(() => '/'), ''];
  let [prefix, isWhole] = [separators[0], false];
  for (const [at, column] of columns.slice(0, count).entries()) {
    if (!values[at]) throw new Error(`To search by ${columns[count - 1].name}, also enter ${column.name}.`);
    const isLast = at === columns.length - 1;
    const text = spelled(values[at], column, isTemplate);
    prefix += isLast || isTemplate ? text : text.replaceAll('%', '%25').replaceAll('/', '%2F');
    if (isLast && isText(column.sql_type)) break;
    prefix += separators[at + 1];
    isWhole = isLast;
  }
  return { prefix, isWhole };
}

/** The texts before, between and after the columns of a key template. @param {string} template */
function literals(template) {
  const found = [''];
  for (const [token] of template.matchAll(/\{\{|\}\}|\{[^}]*\}|./gsu)) {
    if (/^\{[^{]/.test(token)) found.push('');
    else found[found.length - 1] += [...token][0];
  }
  return found;
}

/** @param {string} value @param {Schemas['SchemaColumn']} column @param {boolean} isTemplate */
function spelled(value, { name, sql_type: type }, isTemplate) {
  if (isText(type)) return /^(character(?! varying)|bpchar)/.test(type) ? value.replace(/ +$/, '') : value;
  const text = value.trim();
  if (type === 'uuid' && /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i.test(text)) return text.toLowerCase();
  if (/^(smallint|integer|bigint)$/.test(type) && /^[+-]?\d+$/.test(text)) {
    const number = BigInt(text);
    const padded = `${number < 0 ? '-' : ''}${String(BigInt.asUintN(63, number)).padStart(19, '0')}`;
    if (number === BigInt.asIntN(64, number)) return isTemplate ? String(number) : padded;
  }
  const isInstant = type.endsWith('with time zone');
  const time = parseTimestamp(text, isInstant ? 'local' : 'utc');
  if (time && type === 'date') return text.slice(0, 10);
  if (time && type.startsWith('timestamp'))
    return `${utcClock(time.ms)}.${time.fraction.slice(1).padEnd(6, '0')}${isInstant ? 'Z' : ''}`;
  throw new Error(`For ${name}, enter a value of type ${type}.`);
}
