// Suggests tables, columns and keywords for the word that is being typed in a query.

import { fill, h } from '../dom.js';

const KEYWORDS =
  'select from where group order by having limit join on as distinct between like count sum avg min max explain analyze versions as_of _key _value'.split(
    ' ',
  );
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
    const words = [...new Set([...tables.map(({ name }) => name), ...columns, ...KEYWORDS])];
    const matching = words.filter((word) => typed && word !== typed && word.toLowerCase().startsWith(typed));
    fill(
      list,
      matching.slice(0, SUGGESTIONS_MAX).map((word) => {
        const button = h('button', { type: 'button' }, word);
        button.addEventListener('click', () => {
          editor.setRangeText(
            /^[a-z_][a-z0-9_]*$/.test(word) ? word : `"${word.replaceAll('"', '""')}"`,
            end - typed.length,
            end,
            'end',
          );
          editor.focus();
          fill(list, null);
        });
        return button;
      }),
    );
  });
  return list;
}
