// Charts of the requests that the cluster, or one node, has received.

import { get } from '../api.js';
import { chart } from '../chart.js';
import { h, missing, note } from '../dom.js';
import { duration, number } from '../format.js';

/** A cluster without older requests shows at least this many periods. */
const PERIODS_MIN = 30;
const PERIOD_AGE_MIN_MICROS = 2e6;

/** @param {Page} page @param {'hour' | 'day'} span @param {string} [node] */
export async function traffic({ signal }, span, node) {
  const response = await get('/v1/traffic', { signal, query: { span, node } });
  const { now_micros: now, period_seconds, periods } = response;
  if (!periods.length)
    return [note(`No client has read or written rows in the last ${span}.`), missing(response.missing)];
  const length = period_seconds * 1e6;
  // A period that has only just begun would look like a sudden drop in traffic.
  const end = Math.max(now - PERIOD_AGE_MIN_MICROS, periods[0].start_micros);
  const last = end - (end % length);
  const first = Math.min(periods[0].start_micros, last - PERIODS_MIN * length);
  const starts = Array.from({ length: (last - first) / length + 1 }, (_, at) => first + at * length);
  const byStart = new Map(periods.map((period) => [period.start_micros, period]));
  /** @param {string} name @param {'reads' | 'writes'} field @returns {import('../chart.js').Chart['series'][0]} */
  const rate = (name, field) => ({
    name,
    points: starts.map((start) => {
      // The current period is not over yet.
      const seconds = Math.max(1, Math.min(length, now - start) / 1e6);
      return [start / 1000, (byStart.get(start)?.[field] ?? 0) / seconds];
    }),
  });
  /** @param {string} name @param {'median_micros' | 'p99_micros'} field @returns {import('../chart.js').Chart['series'][0]} */
  const latency = (name, field) => ({
    name,
    points: starts.map((start) => {
      const period = byStart.get(start);
      return [start / 1000, period ? period[field] / 1000 : null];
    }),
  });
  const x = { label: 'Time', isTime: true };
  const rates = chart({
    title: 'Reads and writes per second',
    kind: 'line',
    series: [rate('Reads', 'reads'), rate('Writes', 'writes')],
    x,
    y: { label: 'Requests per second', format: (value) => `${number(value)} per second` },
  });
  const latencies = chart({
    title: 'Latency of requests',
    kind: 'line',
    series: [latency('Median', 'median_micros'), latency('99th percentile', 'p99_micros')],
    x,
    y: { label: 'Latency (ms)', format: (value) => duration(1000 * value) },
  });
  // The time of the response makes this content differ from that of the previous one.
  return [h('div', { class: 'columns', 'data-at': now }, rates, latencies), missing(response.missing)];
}
