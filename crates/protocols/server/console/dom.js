// Builds the elements that pages consist of. Strings only ever become text nodes or attributes.

import { ApiError } from './api.js';

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Record<string, string | number | boolean | undefined>} [attributes]
 * @param {Content[]} children
 */
export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value !== undefined) element.setAttribute(name, value === true ? '' : String(value));
  }
  fill(element, children);
  return element;
}

/** Replaces the children of an element. @param {Element} element @param {Content} content */
export function fill(element, content) {
  /** @type {(content: Content) => (Node | string)[]} */
  const flatten = (content) => {
    if (Array.isArray(content)) return content.flatMap(flatten);
    if (content === false || content === null || content === undefined) return [];
    return [typeof content === 'number' ? String(content) : content];
  };
  element.replaceChildren(...flatten(content));
}

/** The address of a page. @param {string[]} path @param {Record<string, string>} [query] */
export function address(path, query = {}) {
  const search = new URLSearchParams(Object.entries(query).filter(([, value]) => value)).toString();
  return `#/${path.map(encodeURIComponent).join('/')}${search && `?${search}`}`;
}

/** @param {Content} label @param {string[]} path @param {Record<string, string>} [query] */
export const link = (label, path, query) => h('a', { href: address(path, query) }, label);

/** @param {Content[]} content */
export const note = (...content) => h('p', { class: 'muted' }, content);

/** A message from a node, in which backticks mark commands. @param {string} message */
export function prose(message) {
  return message.split('`').map((part, at) => (at % 2 ? h('code', {}, part) : part));
}

/** @param {unknown} error */
export function failure(error) {
  const message = error instanceof Error ? error.message : String(error);
  const isDenied = error instanceof ApiError && error.status === 403;
  return h('p', { class: isDenied ? 'muted' : 'critical' }, isDenied && 'Not permitted: ', prose(message));
}

/** Warns of the nodes or shards that figures do not include. @param {Schemas['MissingPart'][]} parts */
export function missing(parts) {
  const names = parts.map(({ part }) => part).join(', ');
  return parts.length > 0 && h('p', { class: 'warning' }, `Not included: ${names} (${parts[0].reason}).`);
}

/** @param {string} title @param {string | undefined} command @param {Content[]} content */
export function section(title, command, ...content) {
  const heading = h('div', { class: 'heading' }, h('h2', {}, title), command && h('code', {}, command));
  return h('section', {}, heading, content);
}

/**
 * Shows the result of `load`, or its error, and repeats that until the page is left.
 * @param {Page} page @param {number | (() => number)} everySeconds 0 loads only once.
 * @param {() => Promise<Content>} load
 */
export function live(page, everySeconds, load) {
  const box = h('div', {}, note('Loading…'));
  const focusable = () => [...box.querySelectorAll('a, button, [tabindex]')];
  const refresh = async () => {
    const next = h('div', {}, await load().catch(failure));
    // Replacing the content would discard a selection, or the point of a chart that is being read.
    const isRead = box.querySelector('svg:hover, svg:focus, button:disabled');
    const selection = getSelection();
    const isSelected = selection?.type === 'Range' && box.contains(selection.anchorNode);
    if (!isRead && !isSelected && !box.firstElementChild?.isEqualNode(next)) {
      const focused = focusable().findIndex((element) => element.matches(':focus'));
      const scrolled = [...box.querySelectorAll('.scroll')].map((element) => element.scrollLeft);
      fill(box, next);
      box.querySelectorAll('.scroll').forEach((element, at) => {
        element.scrollLeft = scrolled[at] ?? 0;
      });
      const element = focusable()[focused];
      if (element instanceof HTMLElement) element.focus({ preventScroll: true });
    }
    const seconds = typeof everySeconds === 'number' ? everySeconds : everySeconds();
    if (seconds) setTimeout(repeat, seconds * 1000);
  };
  const repeat = () => {
    if (page.signal.aborted) return;
    if (document.hidden) setTimeout(repeat, 500);
    else refresh();
  };
  refresh();
  return box;
}

/**
 * @template Row
 * @param {string} name What the table lists.
 * @param {Row[]} rows
 * @param {[heading: string, cell: (row: Row) => Content, style?: 'number' | 'wide'][]} columns
 */
export function table(name, rows, columns) {
  const head = columns.map(([heading, , style]) => h('th', { class: style, scope: 'col' }, heading));
  const body = rows.map((row) =>
    h(
      'tr',
      {},
      columns.map(([, cell, style]) => h('td', { class: style }, cell(row))),
    ),
  );
  const element = h('table', {}, h('thead', {}, h('tr', {}, head)), h('tbody', {}, body));
  return h('div', { class: 'scroll', role: 'group', 'aria-label': name, tabindex: 0 }, element);
}

/** @param {[label: string, value: Content, detail?: Content][]} items */
export function facts(items) {
  const shown = items.map(([label, value, detail]) =>
    h('div', {}, h('dt', {}, label), h('dd', {}, value, detail && h('small', {}, detail))),
  );
  return h('dl', { class: 'facts' }, shown);
}

/** A bar that repeats figures which are also given as text. @param {[share: number, color: string][]} parts */
export function bar(...parts) {
  const segments = parts.map(([share, background]) => {
    const segment = h('span');
    Object.assign(segment.style, { width: `${100 * (share || 0)}%`, background });
    return segment;
  });
  return h('div', { class: 'bar', 'aria-hidden': 'true' }, segments);
}

/**
 * A button that is disabled while its action runs, and shows the action's result in `status`.
 * @param {string} label @param {Element} status @param {() => Promise<Content>} run
 */
export function action(label, status, run) {
  const button = h('button', { type: 'button' }, label);
  button.addEventListener('click', async () => {
    button.disabled = true;
    fill(status, note('Working…'));
    fill(status, await run().catch(failure));
    button.disabled = false;
    button.focus();
  });
  return button;
}

/** @param {Record<string, string>} attributes @param {Content} content @param {() => void} submit */
export function form(attributes, content, submit) {
  const element = h('form', attributes, content);
  element.addEventListener('submit', (event) => {
    event.preventDefault();
    submit();
  });
  return element;
}

/**
 * Asks the user to type the name of what a dangerous action affects.
 * @param {string} verb @param {string} name @param {string} consequence
 * @returns {Promise<boolean>}
 */
export function confirmed(verb, name, consequence) {
  const input = h('input', { autocomplete: 'off' });
  const proceed = h('button', { class: 'primary', disabled: true }, verb);
  const cancel = h('button', { type: 'button' }, 'Cancel');
  const fields = [h('label', { class: 'full' }, `Type ${name} to confirm`, input), proceed, cancel];
  const question = form({}, fields, () => dialog.close('yes'));
  const dialog = h('dialog', { 'aria-label': verb }, h('p', {}, consequence), question);
  input.addEventListener('input', () => {
    proceed.disabled = input.value.trim() !== name;
  });
  cancel.addEventListener('click', () => dialog.close());
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener('close', () => {
      dialog.remove();
      resolve(dialog.returnValue === 'yes');
    });
  });
}
