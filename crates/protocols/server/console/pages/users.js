// Who has access, and what have they changed?

import { get } from '../api.js';
import { h, live, missing, note, prose, section, table } from '../dom.js';
import { relative, time } from '../format.js';

/** @param {Page} page */
export function users(page) {
  return [
    section(
      'Users',
      'breccia user list',
      live(page, 10, () => list(page)),
    ),
    section(
      'Audit log',
      undefined,
      live(page, 10, () => audit(page)),
    ),
  ];
}

/** @param {Page} page */
async function list({ signal }) {
  const [response, { access }] = await Promise.all([get('/v1/users', { signal }), get('/v1/session', { signal })]);
  return [
    access !== 'required' &&
      h(
        'p',
        { class: 'warning' },
        prose(
          `The cluster is in ${access} mode, so clients need not sign in. \`breccia secure required\` changes that.`,
        ),
      ),
    response.users.length > 0 &&
      table('Users', response.users, [
        ['User', ({ name, disabled }) => [name, disabled && ' (disabled)']],
        ['Permissions', ({ grants }) => grants.join(', ') || 'none', 'wide'],
        ['Password', ({ has_password }) => (has_password ? 'set' : 'none')],
        [
          'Tokens',
          ({ tokens }) =>
            tokens.map(({ id, last_used_at_micros: used, expires_at_micros: expires }) =>
              h(
                'div',
                {},
                h('code', {}, id),
                used === null ? ' no recent use' : ` used ${relative(used)}`,
                expires !== null && `, expires ${time(expires)}`,
              ),
            ),
          'wide',
        ],
      ]),
    note(
      prose(
        'To add a user, run `breccia user create NAME`, `breccia grant NAME read,write TABLE` and `breccia token NAME`.',
      ),
    ),
    missing(response.missing),
  ];
}

/** @param {Page} page */
async function audit({ signal }) {
  const response = await get('/v1/audit', { signal, query: { limit: 100 } });
  const records = table('Audit log', response.records, [
    ['Time', (record) => time(1000 * Date.parse(record.time))],
    ['User', ({ user, from }) => [user, from && h('div', { class: 'muted' }, `from ${from}`)]],
    ['Action', ({ action }) => action, 'wide'],
    ['Outcome', ({ outcome }) => h('span', { class: outcome !== 'done' && 'warning' }, outcome)],
    ['Node', ({ node }) => node],
  ]);
  return [response.records.length ? records : note('Nothing has been recorded.'), missing(response.missing)];
}
