// Formats numbers, times and keys as text.

const digits = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 });
const whole = new Intl.NumberFormat('en');

/** @param {number} value */
export const number = (value) => (Math.abs(value) >= 1000 ? whole.format(Math.round(value)) : digits.format(value));

/** @param {number} value @param {string} noun */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? '' : 's'}`;

/** @param {number} bytes */
export function size(bytes) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return `${number(bytes / 1024 ** power)} ${units[power]}`;
}

/** @param {number} micros */
export function duration(micros) {
  if (micros < 1000) return `${number(micros)} µs`;
  if (micros < 1e6) return `${number(micros / 1000)} ms`;
  return micros < 120e6 ? `${number(micros / 1e6)} s` : span(micros / 1e6);
}

/** A length of time in its largest whole unit. @param {number} seconds */
export function span(seconds) {
  if (seconds < 60) return count(Math.floor(seconds), 'second');
  if (seconds < 2 * 3600) return count(Math.floor(seconds / 60), 'minute');
  return seconds < 2 * 86_400 ? count(Math.floor(seconds / 3600), 'hour') : count(Math.floor(seconds / 86_400), 'day');
}

/** An exact length of time, such as 1 day 12 hours. @param {number} seconds */
export function period(seconds) {
  const amounts = {
    day: Math.floor(seconds / 86_400),
    hour: Math.floor(seconds / 3600) % 24,
    minute: Math.floor(seconds / 60) % 60,
    second: seconds % 60,
  };
  const parts = Object.entries(amounts).filter(([, amount]) => amount > 0);
  return parts.map(([unit, amount]) => count(amount, unit)).join(' ') || '0 seconds';
}

/** @param {number} micros The time since 1970. */
export function relative(micros) {
  const seconds = Date.now() / 1000 - micros / 1e6;
  return seconds > -2 ? `${span(Math.max(seconds, 0))} ago` : `in ${span(-seconds)}`;
}

/** The local date and time, such as 2026-01-31 17:05:09. @param {number} micros The time since 1970. */
export function time(micros) {
  const date = new Date(micros / 1000);
  return Number.isNaN(date.getTime()) ? `${micros} µs` : date.toLocaleString('sv');
}

/** @param {string} text @param {number} length */
export const shortened = (text, length) => (text.length > length ? `${text.slice(0, length)}…` : text);

/** A key or value as the command line shows it. @param {Schemas['Octets']} octets */
export function text(octets) {
  if (typeof octets !== 'string') return `base64:${octets.base64}`;
  return octets;
}

/** @param {string} value */
export function base64(value) {
  return btoa(Array.from(new TextEncoder().encode(value), (byte) => String.fromCharCode(byte)).join(''));
}

/** A key in a form that is safe in any part of an address. @param {Schemas['Octets']} octets */
export function base64url(octets) {
  const encoded = typeof octets === 'string' ? base64(octets) : octets.base64;
  return encoded.replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
}

/** Quotes a word for a shell. @param {string} word */
export const quoted = (word) => (/^[\w./:@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
