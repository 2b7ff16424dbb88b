// Is a page still about the table that has its name? A publish, a rollback and `truncate` replace a table.

import { get } from '../api.js';
import { fill, h, link, live, note } from '../dom.js';
import { time } from '../format.js';
import { liveName } from '../permissions.js';

const CHECK_SECONDS = 3;

/** @param {string} name */
export const isPrevious = (name) => name.endsWith(':previous');

/**
 * Shows the result of `render`, and renders it again whenever the table is replaced or its definition changes.
 * @param {Page} page @param {string} name @param {(page: Page, followed: Followed) => Content} render
 */
export function following(page, name, render) {
  const body = h('div');
  let shown = new AbortController();
  /** @type {{ tables: Table[], id?: number, definition?: string, request: number }} */
  let known = { tables: [], request: 0 };
  let [requests, change] = [0, ''];
  /** @type {Followed['latest']} */
  const latest = (wanted) => known.tables.find((table) => table.name === wanted);
  const check = async () => {
    const request = ++requests;
    const { tables = [] } = await get('/v1/tables', { signal: page.signal, query: { name: liveName(name) } });
    const before = known;
    if (request < before.request) return;
    const described = tables.find((table) => table.name === (isPrevious(name) ? liveName(name) : name));
    const id = isPrevious(name) ? described?.previous?.id : described?.id;
    // The section on copies refreshes the omitted members by itself.
    const definition = JSON.stringify({ ...described, previous: undefined, unfinished_loads: undefined });
    known = { tables, id, definition, request };
    if (before.request && id === before.id && (id === undefined || definition === before.definition)) return;
    if (before.request) {
      const what = id === undefined ? 'removed' : id === before.id ? 'altered' : before.id ? 'replaced' : 'created';
      change = `The table was ${what}. This page was updated at ${time(Date.now() * 1000)}.`;
    }
    shown.abort();
    shown = new AbortController();
    const own = { ...page, signal: AbortSignal.any([page.signal, shown.signal]) };
    fill(body, described && id !== undefined ? render(own, { described, latest, check }) : absent(name));
  };
  const status = live(page, CHECK_SECONDS, async () => {
    await check();
    return change !== '' && h('p', { class: 'warning' }, change);
  });
  return [h('div', { role: 'status' }, status), body];
}

/** @param {string} name */
function absent(name) {
  return [
    h('p', { class: 'critical' }, `There is no table ${name}, or you have no permission on it.`),
    note(name === liveName(name) ? link('All tables', ['tables']) : link('The live table', ['tables', liveName(name)])),
  ];
}
