// Which methods do the program's services have, and what are their calls doing?

import { get, LONG_TIMEOUT_MS, readLines, send } from '../api.js';
import { failure, fill, form, h, link, live, note, section, table } from '../dom.js';
import { shortened } from '../format.js';
import { has, mayCall } from '../permissions.js';
import { finishedCalls, methodFaults, pendingCalls } from './calls.js';

/** The messages whose JSON form is a string, each with an example. @type {Record<string, string>} */
const TEXT_MESSAGES = { 'google.protobuf.Timestamp': '2026-01-31T12:00:00Z', 'google.protobuf.Duration': '1.5s' };
const RESPONSE_CHARACTERS_MAX = 64 << 10;

/** @param {Page} page */
export function services(page) {
  return live(page, 0, async () => {
    const { methods: all } = await get('/v1/services', { signal: page.signal });
    if (!all.length) return note('This node has no services.');
    return [
      has('observe') && methodFaults(page),
      methods(page, all),
      has('admin') && [pendingCalls(page), finishedCalls(page)],
    ];
  });
}

/** @param {Page} page @param {Schemas['ServiceMethod'][]} all */
function methods(page, all) {
  const chosen = all.find(({ service, method }) => service === page.path[0] && method === page.path[1]);
  return [
    chosen && mayCall(chosen) && caller(page, chosen),
    section(
      'Methods',
      undefined,
      table('Methods', all, [
        ['Method', (row) => (mayCall(row) ? link(row.method, ['services', row.service, row.method]) : row.method)],
        ['Service', ({ service }) => service],
        ['Request fields', ({ fields }) => fields.map(({ name }) => name).join(', '), 'wide'],
        ['Permission', ({ read_only }) => (read_only ? 'read' : 'write')],
      ]),
    ),
  ];
}

/** @param {Page} page @param {Schemas['ServiceMethod']} described */
function caller(page, { service, method, fields, streams }) {
  const inputs = fields.map(input);
  const [call, result] = [h('button', { class: 'primary' }, 'Call'), h('div', { role: 'status' })];
  let running = new AbortController();
  const submit = async () => {
    running.abort();
    const own = new AbortController();
    // A second click must not repeat a write. It only restarts a stream.
    [running, call.disabled] = [own, !streams];
    const output = h('pre', { tabindex: 0 });
    fill(result, note('Calling…'));
    try {
      const body = `{${inputs.flatMap(({ read }) => read()).join()}}`;
      const signal = AbortSignal.any([own.signal, page.signal]);
      const response = await send('POST', `/${service}/${method}`, {
        body,
        signal,
        timeoutMs: streams ? LONG_TIMEOUT_MS : 30_000,
      });
      fill(result, output);
      const isComplete = await readLines(response, (line) =>
        output.append(`${shortened(line, RESPONSE_CHARACTERS_MAX)}\n`),
      );
      if (!isComplete) result.append(note('The rest of the response is too large for this page.'));
    } catch (error) {
      if (!own.signal.aborted) fill(result, [output.hasChildNodes() && output, failure(error)]);
    }
    call.disabled = false;
  };
  return section(
    `Call ${method}`,
    `POST /${service}/${method}`,
    form({ class: 'stacked' }, [inputs.map(({ label }) => label), call], submit),
    result,
  );
}

/** The control for a field. An empty one leaves the field out. @param {Schemas['ServiceMethod']['fields'][0]} field */
function input({ name, type, repeated, members }) {
  const isMessage =
    type !== 'enum' && !(type in TEXT_MESSAGES) && (members.length > 0 || type === 'map' || type.includes('.'));
  const isJson = repeated || isMessage;
  const example = isMessage ? `{${members.map((member) => `"${member}": …`).join(', ')}}` : '…';
  const options = type === 'bool' ? ['false', 'true'] : members;
  const control = isJson
    ? h('textarea', { rows: 2, placeholder: repeated ? `[${example}]` : example })
    : type === 'enum' || type === 'bool'
      ? h(
          'select',
          {},
          ['', ...options].map((option) => h('option', {}, option)),
        )
      : h('input', { placeholder: TEXT_MESSAGES[type] });
  const hint = `${repeated ? 'list of ' : ''}${type === 'bytes' ? 'bytes in base64' : type.split('.').at(-1)}${isJson ? ', as JSON' : ''}`;
  const read = () => {
    if (!control.value) return [];
    // JSON is sent as it was typed, and numbers as strings, which keeps all digits of a 64-bit integer.
    const json = isJson || type === 'bool' ? control.value : JSON.stringify(control.value);
    try {
      JSON.parse(json);
    } catch (error) {
      throw new Error(`${name} is not valid JSON: ${error}`);
    }
    return [`${JSON.stringify(name)}:${json}`];
  };
  return { read, label: h('label', {}, `${name} (${hint})`, control) };
}
