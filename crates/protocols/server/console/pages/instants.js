// Which timestamps in a query's result are instants? Breccia's dialect returns `timestamptz` in UTC without a mark.

/**
 * Whether a column of a result is a stored `timestamptz`, its minimum or maximum, `_version` or `now()`.
 * @param {string} name The column's name in the result. @param {string} sql @param {Table[]} tables
 */
export function isInstant(name, sql, tables) {
  const [, stored = name] = /^(?:min|max)\((?:.*\.)?([^.()]+)\)$/.exec(name) ?? [];
  const text = sql.toLowerCase();
  const aliases = [...text.matchAll(/(?<=\bas\b|[)'])\s*"?(\w+)/g)].map(([, alias]) => alias);
  if (aliases.includes(stored.toLowerCase()) || /\bunion\b/.test(text)) return false;
  const namesakes = tables
    .filter((table) => text.includes(table.name.toLowerCase()))
    .flatMap(({ schema, columns }) => schema?.columns ?? columns.map(({ name }) => ({ name, sql_type: '' })))
    .filter((column) => column.name === stored);
  if (!namesakes.length) return stored === '_version' || name === 'now()';
  return namesakes.every(({ sql_type }) => sql_type.endsWith('with time zone'));
}
