// What does an SQL query return, and where does it run?

import { download, get, LONG_TIMEOUT_MS, readLines, send } from '../api.js';
import { chart } from '../chart.js';
import { action, address, failure, fill, form, h, live, note, section, table } from '../dom.js';
import { count, duration, shortened } from '../format.js';
import { fromReadable, mayReadSome } from '../permissions.js';
import { cell, keepDigits, numeric } from '../values.js';
import { suggestions } from './completion.js';

const SERIES_MAX = 6;
const ROWS_MAX = 1000;
/** Wide results show fewer rows, so that the table stays responsive. */
const CELLS_MAX = 20_000;

/** @typedef {Record<string, unknown>} Row */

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
      ({ rows, isComplete, skipped = 0, notes }) => {
        const extent = isComplete ? count(rows.length, 'row') : `The first ${count(rows.length, 'row')}`;
        const advice = !isComplete && ' The rest is too large for this page: add a limit, or use the command line.';
        const warning = skipped > 0 && ` Skipped ${count(skipped, 'row')} not matching the declared columns.`;
        const remarks = notes.map((text) => ` Note: ${text}.`).join('');
        return {
          message: note(`${extent} in ${duration(1000 * (performance.now() - began))}.`, advice, warning, remarks),
          rows,
        };
      },
      (error) => ({ message: own.signal.aborted ? note('The query was stopped.') : failure(error), rows: [] }),
    );
    if (running !== own) return;
    stop.disabled = true;
    fill(status, outcome.message);
    fill(result, outcome.rows.length > 0 && show(outcome.rows, query, page.signal));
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
  const body = { ...query, summary: true };
  const response = await send('POST', '/v1/sql', { body, headers, signal, timeoutMs: LONG_TIMEOUT_MS });
  /** @type {Row[]} */
  const rows = [];
  const limits = { linesMax: ROWS_MAX + 1 };
  const isComplete = await readLines(response, (line) => rows.push(JSON.parse(line, keepDigits)), limits);
  // The summary can also be the last line of a response that was not read to its end.
  /** @type {{ coverage?: Schemas['Coverage'], error?: Schemas['Problem'] }} */
  const last = rows.pop() ?? {};
  const summary = isComplete ? last : {};
  if (summary.error) throw new Error(summary.error.detail);
  const fitting = rows.slice(0, Math.ceil(CELLS_MAX / Object.keys(rows[0] ?? {}).length));
  /** @type {string[]} */
  const notes = JSON.parse(response.headers.get('breccia-notes') ?? '[]');
  return {
    notes,
    rows: fitting,
    isComplete: isComplete && fitting.length === rows.length,
    skipped: summary.coverage?.skipped,
  };
}

/** @param {Row[]} rows @param {Schemas['Query']} query @param {AbortSignal} signal */
function show(rows, query, signal) {
  const names = [...new Set(rows.flatMap(Object.keys))];
  if (names.join() === 'runs,plan')
    return section(
      'Plan',
      undefined,
      rows.map(({ runs, plan }) => [h('h3', {}, String(runs)), tree(String(plan))]),
    );
  const isNumeric = (/** @type {string} */ name) =>
    rows.some((row) => numeric(row[name]) !== null) &&
    rows.every((row) => (row[name] ?? null) === null || numeric(row[name]) !== null);
  const grid = table(
    'Result',
    rows,
    names.map((name) => [name, (row) => cell(row[name]), isNumeric(name) ? 'number' : undefined]),
  );
  const [across, ...others] = names;
  const measures = others.filter(isNumeric).slice(0, SERIES_MAX);
  const view = h('div', {}, grid);
  const choice = h('select', {}, h('option', {}, 'Table'), h('option', {}, 'Chart'));
  choice.addEventListener('change', () => {
    const drawn = () =>
      measures.length
        ? plot(rows, across, measures, isNumeric(across))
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

/** @param {Row[]} rows @param {string} across @param {string[]} measures @param {boolean} isNumeric */
function plot(rows, across, measures, isNumeric) {
  const labels = rows.map((row) => String(row[across] ?? 'null'));
  const isTime = labels.every((label) => /^\d{4}-\d\d-\d\d/.test(label) && !Number.isNaN(Date.parse(label)));
  const isScale = isTime || (isNumeric && !labels.includes('null'));
  const positions = labels.map((label, at) => (isTime ? Date.parse(label) : isScale ? Number(label) : at));
  const order = [...rows.keys()].sort((one, other) => positions[one] - positions[other]);
  return chart({
    title: `${measures.join(', ')} by ${across}`,
    kind: isScale ? 'line' : 'bar',
    series: measures.map((name) => ({ name, points: order.map((at) => [positions[at], numeric(rows[at][name])]) })),
    x: isScale ? { label: across, isTime } : { label: across, names: labels },
    y: { label: shortened(measures.join(', '), 36) },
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
