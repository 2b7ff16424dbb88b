// How old is the last backup, and how is it restored?

import { get, send } from '../api.js';
import { COLORS, chart } from '../chart.js';
import { action, bar, facts, h, live, note, prose, section, table } from '../dom.js';
import { count, period, quoted, relative, size, time } from '../format.js';
import { has } from '../permissions.js';

const BACKUPS_LISTED_MAX = 100;

/** @param {Page} page */
export function backups(page) {
  const status = h('div', { role: 'status' });
  /** @param {string} label @param {string} route @param {string} what @param {typeof backupOutcome} outcomeOf */
  const start = (label, route, what, outcomeOf) =>
    action(label, status, async () => {
      /** @type {Schemas['Started']} */
      const { number } = await (await send('POST', route)).json();
      let hasEnded = false;
      const load = async () => {
        const outcome = outcomeOf(await get('/v1/backups/status', { signal: page.signal }), number);
        hasEnded = outcome !== null;
        return outcome ?? note(`${what} ${number} was requested, and has not ended yet.`);
      };
      return live(page, () => (hasEnded ? 0 : 1), load);
    });
  const controls = h(
    'div',
    { class: 'controls' },
    start('Back up now', '/v1/backups', 'Backup', backupOutcome),
    start('Test a restore', '/v1/backups/drill', 'Restore drill', drillOutcome),
  );
  return [
    section(
      'Status',
      'breccia backup status',
      live(page, 2, () => latest(page)),
      has('operate') && controls,
      status,
    ),
    section('Restore points', 'breccia backup list', live(page, 2, restorePoints(page))),
  ];
}

/**
 * Returns null while a request is pending. A later backup also satisfies it.
 * @param {Got<'/v1/backups/status'>} status @param {number} requested
 */
function backupOutcome({ last_complete: last, last_failure: failed }, requested) {
  if (last && last.number >= requested) return h('p', { class: 'good' }, `Backup ${last.number} is complete.`);
  return failed && failed.number >= requested ? failedLine(`Backup ${failed.number}`, failed.reason) : null;
}

/** @type {typeof backupOutcome} */
function drillOutcome({ last_drill: drill }, requested) {
  if (!drill || drill.number < requested) return null;
  const what = `Restore drill ${drill.number}`;
  return drill.failure ? failedLine(what, drill.failure) : h('p', { class: 'good' }, `${what} has passed.`);
}

/** @param {string} what @param {string} reason */
const failedLine = (what, reason) => h('p', { class: 'critical' }, `${what} failed: `, prose(reason));

/** @param {Page} page */
async function latest({ signal }) {
  const {
    url,
    schedule,
    next_due_at_micros: due,
    running,
    last_complete: last,
    last_failure: failed,
    last_drill: drill,
  } = await get('/v1/backups/status', { signal });
  return [
    !url &&
      h(
        'p',
        { class: 'warning' },
        prose('Backups are not set up. Start the nodes with `--backup-url` and `--backup-key`.'),
      ),
    facts([
      [
        'Last backup',
        last ? relative(last.taken_at_micros) : 'None',
        last && `number ${last.number}, ${size(last.bytes)}`,
      ],
      [
        'Schedule',
        schedule ? `every ${period(schedule.interval_seconds)}` : 'None',
        due !== null && `next due ${relative(due)}`,
      ],
      [
        'Retention',
        schedule?.keep_seconds ? period(schedule.keep_seconds) : 'Unlimited',
        schedule?.keep_daily_seconds ? `one a day for ${period(schedule.keep_daily_seconds)}` : null,
      ],
      [
        'Last restore drill',
        drill ? (drill.failure ? 'Failed' : 'Passed') : 'None',
        drill && relative(drill.ended_at_micros),
      ],
      ['Store', url ?? 'None'],
    ]),
    running && [
      note(
        `Backup ${running.number} is running: ${running.shards_done} of ${count(running.shards, 'shard')}, ${size(running.done_bytes)} of ${size(running.bytes)}.`,
      ),
      bar([running.done_bytes / running.bytes, COLORS[0]]),
    ],
    failed && failed.number > (last?.number ?? 0) && failedLine(`Backup ${failed.number}`, failed.reason),
    drill?.failure && failedLine(`The drill of backup ${drill.backup}`, drill.failure),
  ];
}

/** Lists the store again only after a backup has completed. @param {Page} page */
function restorePoints({ signal }) {
  /** @type {{ after: number | undefined, list: Schemas['Backups'] } | null} */
  let known = null;
  return async () => {
    const { url, last_complete } = await get('/v1/backups/status', { signal });
    if (!url) return note('There are none.');
    if (!known || known.after !== last_complete?.number) {
      known = { after: last_complete?.number, list: await get('/v1/backups', { signal, timeoutMs: 30_000 }) };
    }
    const { backups: all, unusable } = known.list;
    const problems = unusable.map(({ number, reason }) =>
      h('p', { class: 'warning' }, `Backup ${number} cannot be opened: ${reason}`),
    );
    if (!all.length) return [note('There are none.'), problems];
    return [
      all.length > 1 &&
        chart({
          title: 'The size of each backup',
          kind: 'line',
          series: [
            { name: 'Size', points: all.map((backup) => [backup.taken_at_micros / 1000, backup.bytes / 2 ** 20]) },
          ],
          x: { label: 'Time', isTime: true },
          y: { label: 'Size (MiB)', format: (mebibytes) => size(mebibytes * 2 ** 20) },
        }),
      table('Restore points', all.toReversed().slice(0, BACKUPS_LISTED_MAX), [
        ['Number', (backup) => [backup.number, backup.pinned && ' (pinned)']],
        ['Taken', (backup) => time(backup.taken_at_micros)],
        ['Size', (backup) => size(backup.bytes), 'number'],
        ['New', (backup) => size(backup.new_bytes), 'number'],
        [
          'To restore it into a new cluster',
          (backup) =>
            h(
              'code',
              {},
              `breccia serve --data NEW_DIR --restore ${quoted(url)} --backup ${backup.number}${backup.key_fingerprint ? ' --backup-key KEY_FILE' : ''}`,
            ),
          'wide',
        ],
      ]),
      has('operate') &&
        note(
          prose(
            'To restore one table into this cluster, run `breccia backup restore NUMBER TABLE --as NEW_NAME`. If the table has a change feed, `breccia backup restore TABLE --at TIME` restores it to a moment. Both read the store themselves, and need its key.',
          ),
        ),
      problems,
    ];
  };
}
