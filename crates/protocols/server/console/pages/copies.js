// Is a replacement of a table waiting, and how long can the last one be rolled back?

import { h, link, live, note, prose, section } from '../dom.js';
import { count, period, quoted, relative, time } from '../format.js';
import { may, mayReadSome } from '../permissions.js';

/**
 * Shows nothing while the table has no copies.
 * @param {Page} page @param {string} name The live table. @param {Followed['latest']} latest
 */
export function copies(page, name, latest) {
  return live(page, 1, async () => {
    const [current, staged] = [name, `${name}:next`].map(latest);
    if (!staged && !current?.previous) return null;
    return section(
      'Copies',
      'breccia table list',
      current && page.path[0] !== name && h('p', {}, 'The live table is ', link(name, ['tables', name]), '.'),
      h(
        'div',
        { class: 'columns' },
        staged && stagedCopy(name, staged, current),
        current?.previous && previousCopy(name, current.previous.kept_until_micros),
      ),
    );
  });
}

/** @param {string} name @param {Table} staged @param {Table | undefined} current */
function stagedCopy(name, staged, current) {
  const { staged_at_micros, unfinished_loads = 0 } = staged;
  return card(
    staged.name,
    h('p', {}, `Staged${staged_at_micros ? ` ${relative(staged_at_micros)}` : ''}, and not published yet.`),
    unfinished_loads > 0 && h('p', { class: 'warning' }, `It has ${count(unfinished_loads, 'unfinished load')}.`),
    current && note(columnChanges(current.columns, staged.columns)),
    current && comparison(name, staged.name),
    may('manage', name) && note(prose(`To publish it, run \`breccia table publish ${quoted(name)}\`.`)),
  );
}

/** @param {string} name @param {number} keptUntilMicros */
function previousCopy(name, keptUntilMicros) {
  const copy = `${name}:previous`;
  const seconds = Math.floor(keptUntilMicros / 1e6 - Date.now() / 1000);
  // The browser's clock may be ahead, so the command stays for as long as the node lists the copy.
  const left = seconds < 60 ? 'Less than a minute' : period(seconds - (seconds % 60));
  return card(
    copy,
    h('p', {}, h('strong', {}, `${left} left for a rollback`)),
    note(
      `Until ${time(keptUntilMicros)}, a rollback brings back the rows that the last publish replaced. It fails if the table has been written since.`,
    ),
    comparison(name, copy),
    may('manage', name) && note(prose(`To roll back, run \`breccia table rollback ${quoted(name)}\`.`)),
  );
}

/** @param {string} copy @param {Content[]} content */
function card(copy, ...content) {
  return h('div', { class: 'copy' }, h('h3', {}, mayReadSome(copy) ? link(copy, ['tables', copy]) : copy), content);
}

/** @param {Schemas['Column'][]} before @param {Schemas['Column'][]} after */
function columnChanges(before, after) {
  const types = new Map(before.map(({ name, type }) => [name, type]));
  const changes = after
    .filter(({ name, type }) => types.get(name) !== type)
    .map(({ name, type }) => (types.has(name) ? `changes ${name} from ${types.get(name)} to ${type}` : `adds ${name}`));
  const removals = before.filter(({ name }) => !after.some((column) => column.name === name));
  changes.push(...removals.map(({ name }) => `removes ${name}`));
  return changes.length ? `Its columns differ: it ${changes.join(', ')}.` : 'It has the columns of the live table.';
}

/** Counting reads both tables, so the page only links to the query. @param {string} name @param {string} copy */
function comparison(name, copy) {
  const sql = [name, copy]
    .map((table) => `select '${table}' as name, count(*) as row_count from "${table}"`)
    .join('\nunion all\n');
  return may('read', copy) && h('p', {}, link('Compare the row counts', ['query'], { sql }));
}
