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
import { isInstant } from './instants.js';

const SERIES_MAX = 6;
const ROWS_MAX = 1000;
/** Wide results show fewer rows, so that the table stays responsive. */
const CELLS_MAX = 20_000;

/** @typedef {(string | null)[]} Row The texts of a row's fields. Names cannot identify them, because they may repeat. */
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
  /** @type {Table[]} */
  let tables = [];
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
    const outcome = await execute(query, tables, signal).then(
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
    tables = visible.filter(({ name }) => mayReadSome(name));
    const example = tables.find(({ columns }) => columns.length)?.name ?? tables[0]?.name;
    if (!editor.value && example) editor.value = `select count(*) ${fromReadable(example)}`;
    const label = h('label', { class: 'full' }, 'SQL (Ctrl+Enter runs it)', editor);
    const buttons = [h('button', { class: 'primary' }, 'Run'), explain, stop];
    return form({}, [label, suggestions(editor, tables), ...buttons, h('label', {}, 'Skip unfit rows', skip)], run);
  };
  return [section('Query', 'breccia sql QUERY', live(page, 0, fields), status), result];
}

/** @param {Schemas['Query']} query @param {Table[]} tables @param {AbortSignal} signal */
async function execute(query, tables, signal) {
  const headers = { accept: 'application/x-ndjson' };
  const body = { ...query, columns: true, summary: true };
  const response = await send('POST', '/v1/sql', { body, headers, signal, timeoutMs: LONG_TIMEOUT_MS });
  /** @type {string[]} */
  const lines = [];
  const isComplete = await readLines(response, (line) => lines.push(line), { linesMax: ROWS_MAX + 2 });
  /** @type {Pick<Schemas['Answer'], 'columns'>} */
  const { columns } = JSON.parse(lines.shift() ?? '{"columns": []}');
  // The summary can also be the last line of a response that was not read to its end.
  const last = lines.pop() ?? '{}';
  /** @type {{ coverage?: Schemas['Coverage'], error?: Schemas['Problem'] }} */
  const summary = isComplete ? JSON.parse(last) : {};
  if (summary.error) throw new Error(summary.error.detail);
  const types = columns.map(({ name, type }) => {
    if (!type.startsWith('Timestamp')) return '';
    return type.includes('"') || isInstant(name, query.sql, tables) ? 'timestamp with time zone' : 'timestamp';
  });
  const rows = lines
    .slice(0, Math.ceil(CELLS_MAX / columns.length))
    .map((line) => parts(line).map(([, json], at) => fieldText(json, types[at])));
  const names = columns.map(({ name }) => name);
  /** @type {string[]} */
  const notes = JSON.parse(response.headers.get('breccia-notes') ?? '[]');
  if (types.includes('timestamp')) notes.push('a timestamp without an offset is in UTC if it comes from an instant');
  return {
    names,
    rows,
    notes,
    isPlan: names.join() === 'runs,plan' && /\bexplain\b/i.test(query.sql),
    isComplete: isComplete && rows.length === lines.length,
    skipped: summary.coverage?.skipped ?? 0,
  };
}

/** @param {Result} result @param {number} ms */
function describe({ rows, notes, isPlan, isComplete, skipped }, ms) {
  // The rows of a plan are its parts. It has the query's count only if the query was run.
  const total = isPlan ? /\nthe result has (\d+) rows$/.exec(rows[0]?.[1] ?? '')?.[1] : rows.length;
  const extent = total === undefined ? 'Planned' : count(Number(total), 'row');
  return note(
    `${isComplete ? '' : 'The first '}${extent} in ${duration(1000 * ms)}.`,
    !isComplete && ' The rest is too large for this page: add a limit, or use the command line.',
    skipped > 0 && ` Skipped ${count(skipped, 'row')} not matching the declared columns.`,
    notes.map((text) => ` Note: ${text}.`),
  );
}

/** @param {Result} result @param {Schemas['Query']} query @param {AbortSignal} signal */
function show({ names, rows, isPlan }, query, signal) {
  if (isPlan)
    return section(
      'Plan',
      undefined,
      rows.map(([runs, plan]) => [h('h3', {}, runs), tree(plan ?? '')]),
    );
  const isNumeric = (/** @type {number} */ at) =>
    rows.some((row) => row[at] !== null) && rows.every((row) => row[at] === null || numeric(row[at]) !== null);
  const grid = table(
    'Result',
    rows,
    names.map((name, at) => [name, (row) => cell(row[at]), isNumeric(at) ? 'number' : undefined]),
  );
  const measures = [...names.keys()].slice(1).filter(isNumeric).slice(0, SERIES_MAX);
  const view = h('div', {}, grid);
  const choice = h('select', {}, h('option', {}, 'Table'), h('option', {}, 'Chart'));
  choice.addEventListener('change', () => {
    const drawn = () =>
      measures.length
        ? plot(names, rows, measures, isNumeric(0))
        : note('A chart needs a column for its x axis, followed by numeric columns.');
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
 * @param {string[]} names @param {Row[]} rows @param {number[]} measures @param {boolean} isNumeric
 */
function plot(names, rows, measures, isNumeric) {
  const labels = rows.map(([label]) => label ?? 'null');
  const times = labels.flatMap((label) => parseTimestamp(label, 'local') ?? []);
  const isTime = times.length === labels.length;
  const isScale = isTime || (isNumeric && !labels.includes('null'));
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

/** Nests the lines of a plan by their indentation. @param {string} plan */
function tree(plan) {
  const root = h('ul', { class: 'tree' });
  const open = [{ indent: 0, list: root }];
  for (const line of plan.split('\n').filter((line) => line.trim())) {
    const indent = line.length - line.trimStart().length;
    while (open[0].indent > indent) open.shift();
    const parent = open[0].list.lastElementChild;
    if (indent > open[0].indent && parent)
      open.unshift({ indent, list: parent.appendChild(h('ul', { class: 'tree' })) });
    const [, operator, details] = /^(\w*)(.*)$/.exec(line.trim()) ?? [];
    open[0].list.append(h('li', {}, h('strong', {}, operator), details));
  }
  return root;
}
