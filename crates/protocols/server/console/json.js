// Reads JSON as text, because JSON.parse rounds numbers, reorders names such as "2026", and drops repeated names.

/**
 * The members of an object or the items of an array, in order, each with its name or index and its JSON.
 * @param {string} json Valid JSON.
 */
export function parts(json) {
  /** @type {[name: string, json: string][]} */
  const found = [];
  let [depth, start, name] = [0, 0, ''];
  for (let at = 0; at < json.length; at++) {
    const mark = json[at];
    if (mark === '"') {
      for (at++; at < json.length && json[at] !== '"'; at++) if (json[at] === '\\') at++;
    } else if (mark === '{' || mark === '[') {
      if (depth++ === 0) [start, name] = [at + 1, ''];
    } else if (depth === 1 && ':,]}'.includes(mark)) {
      const part = json.slice(start, at).trim();
      start = at + 1;
      if (mark === ':') name = part;
      else if (part) found.push([name ? JSON.parse(name) : String(found.length), part]);
    } else if (mark === '}' || mark === ']') depth--;
  }
  return found;
}

/** @param {string} text */
export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** The members of a value, or null unless it is a JSON object. @param {Schemas['Octets'] | undefined} value */
export const members = (value) =>
  typeof value === 'string' && /^\s*\{/.test(value) && isJson(value) ? parts(value) : null;

/** The content of a string, or else the JSON itself. @param {string} json @returns {string} */
export const unquoted = (json) => (json.startsWith('"') ? JSON.parse(json) : json);

/** Parses a response, but keeps the `presented` values of monoids as JSON. @param {string} json */
export function parseResponse(json) {
  /** @param {Record<string, unknown>} parsed @param {string} source */
  const restore = (parsed, source) => {
    if (!source.includes('"presented":')) return;
    for (const [name, part] of parts(source)) {
      if (name === 'presented') parsed[name] = part;
      else restore(Object(parsed[name]), part);
    }
  };
  const response = JSON.parse(json);
  restore(response, json);
  return response;
}
