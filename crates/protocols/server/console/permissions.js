// Decides what the console offers to its user. The rules mirror those of the nodes, which check every request.

/** @typedef {Schemas['Permission']['right']} Right */

/** @type {Schemas['Permission'][]} */
let permissions = [];

/** @param {Schemas['Session']} session */
export function setPermissions(session) {
  const isRestricted = session.user !== null;
  permissions = isRestricted ? session.permissions : [{ right: 'admin' }];
}

/** The name of the table that a staged or previous copy belongs to. @param {string} name */
export const liveName = (name) => name.replace(/:(next|previous)$/, '');

/** @param {Right} wanted */
const granting = (wanted) =>
  permissions.filter(
    ({ right }) => right === wanted || right === 'admin' || (right === 'operate' && wanted === 'observe'),
  );

/** Whether the user has a permission in any scope. @param {Right} right */
export const has = (right) => granting(right).length > 0;

/**
 * The sorted prefixes of the keys for which the user has a permission. The empty prefix covers all keys.
 * @param {Right} right @param {string} name A table or a service. @returns {string[]}
 */
export function prefixes(right, name) {
  const live = liveName(name);
  if (live !== name && !may('manage', live)) return [];
  const granted = granting(right)
    .filter(({ on }) => on === undefined || on === live || (on === 'redis' && live.startsWith('redis:')))
    .map(({ prefix }) => prefix ?? '');
  return granted.includes('') ? [''] : [...new Set(granted)].sort();
}

/** Whether the user has a permission on a whole table or service. @param {Right} right @param {string} name */
export const may = (right, name) => prefixes(right, name).includes('');

/** Whether the user may read any keys of a table. @param {string} name */
export const mayReadSome = (name) => prefixes('read', name).length > 0;

/** @param {Schemas['ServiceMethod']} method */
export const mayCall = ({ service, read_only }) => may(read_only ? 'read' : 'write', service);

/** The SQL clauses that select the rows of a table that the user may read. @param {string} name */
export function fromReadable(name) {
  const conditions = prefixes('read', name)
    .filter(Boolean)
    .map((prefix) => `starts_with(_key, '${prefix.replaceAll("'", "''")}')`);
  return `from "${name}"${conditions.length ? ` where ${conditions.join(' or ')}` : ''}`;
}
