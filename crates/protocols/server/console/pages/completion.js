// Suggests tables, columns and keywords for the word that is being typed in a query.

import { fill, h } from '../dom.js';

const KEYWORDS =
  'select from where group order by having limit join on as distinct between like count sum avg min max explain analyze versions as_of _key _value'.split(
    ' ',
  );
/** The words that PostgreSQL does not accept as names without quotes. */
const RESERVED =
  `all analyse analyze and any array as asc asymmetric authorization binary both case cast check collate collation
  column concurrently constraint create cross current_catalog current_date current_role current_schema current_time
  current_timestamp current_user default deferrable desc distinct do else end except false fetch for foreign freeze from
  full grant group having ilike in initially inner intersect into is isnull join lateral leading left like limit
  localtime localtimestamp natural not notnull null offset on only or order outer overlaps placing primary references
  returning right select session_user similar some symmetric system_user table tablesample then to trailing true union
  unique user using variadic verbose when where window with`.split(/\s+/);
const SUGGESTIONS_MAX = 8;

/**
 * Returns the list of suggestions for an editor. They are buttons, so Tab reaches them.
 * @param {HTMLTextAreaElement} editor @param {Table[]} tables
 */
export function suggestions(editor, tables) {
  const list = h('div', { class: 'controls suggestions', role: 'group', 'aria-label': 'Suggestions' });
  editor.addEventListener('input', () => {
    const end = editor.selectionStart;
    const typed = /\w*$/.exec(editor.value.slice(Math.max(0, end - 128), end))?.[0].toLowerCase() ?? '';
    const named = tables.filter(({ name }) => editor.value.includes(name));
    const columns = (named.length ? named : tables).flatMap((table) => table.columns.map(({ name }) => name));
    const names = [...tables.map(({ name }) => name), ...columns];
    const matching = [...new Set([...names, ...KEYWORDS])].filter(
      (word) => typed && word !== typed && word.toLowerCase().startsWith(typed),
    );
    fill(
      list,
      matching.slice(0, SUGGESTIONS_MAX).map((word) => {
        const button = h('button', { type: 'button' }, word);
        button.addEventListener('click', () => {
          editor.setRangeText(names.includes(word) ? identifier(word) : word, end - typed.length, end, 'end');
          editor.focus();
          fill(list, null);
        });
        return button;
      }),
    );
  });
  return list;
}

/** Quotes a name if SQL requires that. @param {string} name */
const identifier = (name) =>
  /^[a-z_][a-z0-9_]*$/.test(name) && !RESERVED.includes(name) ? name : `"${name.replaceAll('"', '""')}"`;
