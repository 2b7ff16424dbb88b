// Reads timestamps and shows them as psql does, with their microseconds, which a Date would drop.

const FORM = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d)(:\d\d)?(\.\d+)?(Z|[+-]\d\d(?::?\d\d)?)?)?$/i;

/**
 * Returns the whole seconds in `ms` and their `fraction`, or null unless the text is a date or a timestamp.
 * @param {string} text @param {'utc' | 'local'} zone The zone of a text without an offset.
 */
export function parseTimestamp(text, zone) {
  const [, date, clock = '00:00', seconds = '', fraction = '', offset] = FORM.exec(text) ?? [];
  const suffix = offset?.replace(/^[+-]\d\d$/, '$&:00') ?? (zone === 'utc' ? 'Z' : '');
  const ms = Date.parse(`${date}T${clock}${seconds}${suffix}`);
  // Some browsers read February 30 as a day in March.
  if (Number.isNaN(ms) || !new Date(date).toISOString().startsWith(date)) return null;
  return { ms, fraction, hasOffset: offset !== undefined };
}

/** The date and time in UTC, such as 2026-01-31T17:05:09. @param {number} ms */
export const utcClock = (ms) => new Date(ms).toISOString().slice(0, -5).replace(/^\+0*/, '');

/**
 * An instant in the browser's zone and with its offset, or a timestamp without a zone as it is.
 * @param {string} text @param {string} type A type that does not mention zones leaves the choice to the text.
 */
export function timestampText(text, type) {
  const parsed = parseTimestamp(text, 'utc');
  if (!parsed) return text;
  const isInstant = type.includes('zone') ? !type.includes('without') : parsed.hasOffset;
  const minutes = isInstant ? -Math.round(new Date(parsed.ms).getTimezoneOffset()) : 0;
  const clock = utcClock(parsed.ms + minutes * 60_000).replace('T', ' ') + parsed.fraction.replace(/\.?0*$/, '');
  const offset = utcClock(Math.abs(minutes) * 60_000).slice(11, minutes % 60 ? 16 : 13);
  return isInstant ? `${clock}${minutes < 0 ? '-' : '+'}${offset}` : clock;
}
