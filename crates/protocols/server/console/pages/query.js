// What does an SQL query return, and where does it run?

import { download, get, LONG_TIMEOUT_MS, readLines, send } from '../api.js';
import { chart } from '../chart.js';
import { action, address, failure, fill, form, h, live, note, section, table } from '../dom.js';
import { count, duration, shortened } from '../format.js';
import { parts } from '../json.js';
import { fromReadable, mayReadSome } from '../permissions.js';
import { parseTimestamp } from '../timestamps.js';
import { cell, fieldText, numeric } from '../values.js';
import { suggestions } from './completion.js';

const SERIES_MAX = 6;
const ROWS_MAX = 1000;
/** Wide results show fewer rows, so that the table stays responsive. */
const CELLS_MAX = 20_000;
const NUMBER_TYPES = ['smallint', 'integer', 'bigint', 'numeric', 'real', 'double precision'];
const TIME_TYPES = ['date', 'timestamp with time zone', 'timestamp without time zone'];

/** @typedef {(string | null)[]} Row The texts of a row's fields, in the order of the columns. */
/** @typedef {Schemas['Answer']['columns']} Columns */
/** @typedef {Awaited<ReturnType<typeof execute>>} Result */

/** @param {Page} page */
export function query(page) {
  const editor = h('textarea', { rows: 5, spellcheck: 'false', autocapitalize: 'none' }, page.query.get('sql'));
  const [explain, stop] = [
    h('button', { type: 'button' }, 'Explain'),
    h('button', { type: 'button', disabled: true }, 'Stop'),
  ];
  const skip = h('input', { type: 'checkbox' });
  const [status, result] = [h('div', { role: 'status' }), h('div')];
  let running = new AbortController();
  /** @param {string} [prefix] */
  const run = async (prefix = '') => {
    running.abort();
    const own = new AbortController();
    [running, stop.disabled] = [own, false];
    history.replaceState(null, '', address(['query'], { sql: editor.value }));
    fill(status, note('Running…'));
    fill(result, null);
    const began = performance.now();
    const signal = AbortSignal.any([own.signal, page.signal]);
    const query = { sql: prefix + editor.value, skip_unfit_rows: skip.checked };
    const outcome = await execute(query, signal).then(
      (result) => ({ message: describe(result, performance.now() - began), result }),
      (error) => ({ message: own.signal.aborted ? note('The query was stopped.') : failure(error), result: null }),
    );
    if (running !== own) return;
    stop.disabled = true;
    fill(status, outcome.message);
    fill(result, outcome.result && show(outcome.result, query, page.signal));
  };
  explain.addEventListener('click', () => run('explain analyze '));
  stop.addEventListener('click', () => running.abort());
  editor.addEventListener('keydown', (event) => {
    if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) run();
  });
  const fields = async () => {
    const { tables: visible = [] } = await get('/v1/tables', { signal: page.signal });
    const tables = visible.filter(({ name }) => mayReadSome(name));
    const example = tables.find(({ columns }) => columns.length)?.name ?? tables[0]?.name;
    if (!editor.value && example) editor.value = `select count(*) ${fromReadable(example)}`;
    const label = h('label', { class: 'full' }, 'SQL (Ctrl+Enter runs it)', editor);
    const buttons = [h('button', { class: 'primary' }, 'Run'), explain, stop];
    return form({}, [label, suggestions(editor, tables), ...buttons, h('label', {}, 'Skip unfit rows', skip)], run);
  };
  return [section('Query', 'breccia sql QUERY', live(page, 0, fields), status), result];
}

/** @param {Schemas['Query']} query @param {AbortSignal} signal */
async function execute(query, signal) {
  const headers = { accept: 'application/x-ndjson' };
  const body = { ...query, columns: true, summary: true };
  const response = await send('POST', '/v1/sql', { body, headers, signal, timeoutMs: LONG_TIMEOUT_MS });
  /** @type {string[]} */
  const lines = [];
  const isComplete = await readLines(response, (line) => lines.push(line), { linesMax: ROWS_MAX + 2 });
  /** @type {{ columns: Columns }} */
  const { columns } = JSON.parse(lines.shift() ?? '{"columns": []}');
  // The summary can also be the last line of a response that was not read to its end.
  const last = lines.pop() ?? '{}';
  /** @type {{ coverage?: Schemas['Coverage'], error?: Schemas['Problem'] }} */
  const summary = isComplete ? JSON.parse(last) : {};
  if (summary.error) throw new Error(summary.error.detail);
  const rows = lines
    .slice(0, Math.ceil(CELLS_MAX / columns.length))
    .map((line) => parts(line).map(([, json], at) => resultText(json, columns[at].type)));
  return {
    columns,
    rows,
    isPlan: /\bexplain\b/i.test(query.sql) && columns[0]?.name === 'QUERY PLAN' && columns[0].type === 'text',
    isComplete: isComplete && rows.length === lines.length,
    skipped: summary.coverage?.skipped ?? 0,
  };
}

/** A result embeds JSON as it is, whereas a stored row may have it inside a string. @param {string} json @param {string} type */
const resultText = (json, type) => (type.startsWith('json') && json !== 'null' ? json : fieldText(json, type));

/** @param {Result} result @param {number} ms */
function describe({ rows, isPlan, isComplete, skipped }, ms) {
  // A plan has the query's count in its first line, and only if the query was run.
  const total = isPlan ? /\(actual rows=(\d+)/.exec(rows[0]?.[0] ?? '')?.[1] : rows.length;
  const extent = total === undefined ? 'Planned' : count(Number(total), 'row');
  return note(
    `${isComplete || isPlan ? '' : 'The first '}${extent} in ${duration(1000 * ms)}.`,
    !isComplete && ' The rest is too large for this page: add a limit, or use the command line.',
    skipped > 0 && ` Skipped ${count(skipped, 'row')} not matching the declared columns.`,
  );
}

/** @param {Result} result @param {Schemas['Query']} query @param {AbortSignal} signal */
function show({ columns, rows, isPlan }, query, signal) {
  if (isPlan) return section('Plan', undefined, h('pre', { tabindex: 0 }, rows.map(([line]) => line).join('\n')));
  const isNumeric = (/** @type {number} */ at) => NUMBER_TYPES.includes(columns[at].type);
  const grid = table(
    'Result',
    rows,
    columns.map(({ name }, at) => [name, (row) => cell(row[at]), isNumeric(at) ? 'number' : undefined]),
  );
  const measures = [...columns.keys()].slice(1).filter(isNumeric).slice(0, SERIES_MAX);
  const view = h('div', {}, grid);
  const choice = h('select', {}, h('option', {}, 'Table'), h('option', {}, 'Chart'));
  choice.addEventListener('change', () => {
    const drawn = () =>
      measures.length && rows.length
        ? plot(columns, rows, measures)
        : note('A chart needs rows with a column for its x axis, followed by numeric columns.');
    fill(view, choice.value === 'Table' ? grid : drawn());
  });
  const status = h('div', { role: 'status' });
  const save = action('Download CSV', status, () =>
    download('result.csv', 'POST', '/v1/sql', {
      body: { ...query, csv: 'spreadsheet' },
      headers: { accept: 'text/csv' },
      signal,
    }),
  );
  const controls = h('div', { class: 'controls' }, h('label', {}, 'Show as', choice), save);
  return section('Result', undefined, controls, status, view);
}

/**
 * Draws columns over the first one.
 * @param {Columns} columns @param {Row[]} rows @param {number[]} measures
 */
function plot(columns, rows, measures) {
  const [names, { type }] = [columns.map(({ name }) => name), columns[0]];
  const labels = rows.map(([label]) => label ?? 'null');
  const times = labels.flatMap((label) => parseTimestamp(label, 'local') ?? []);
  const isTime = TIME_TYPES.includes(type) && times.length === labels.length;
  const isScale = isTime || (NUMBER_TYPES.includes(type) && labels.every((label) => numeric(label) !== null));
  const positions = isTime
    ? times.map(({ ms, fraction }) => ms + 1000 * Number(fraction))
    : labels.map((label, at) => (isScale ? Number(label) : at));
  const order = [...rows.keys()].sort((one, other) => positions[one] - positions[other]);
  const measured = measures.map((column) => names[column]).join(', ');
  return chart({
    title: `${measured} by ${names[0]}`,
    kind: isScale ? 'line' : 'bar',
    series: measures.map((column) => ({
      name: names[column],
      points: order.map((at) => [positions[at], numeric(rows[at][column]), rows[at][column] ?? undefined]),
    })),
    x: isScale ? { label: names[0], isTime } : { label: names[0], names: labels },
    y: { label: shortened(measured, 36) },
    height: 340,
  });
}
