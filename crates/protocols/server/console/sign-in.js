// The form with which a user begins a session.

import { send } from './api.js';
import { failure, fill, form, h, note, prose } from './dom.js';
import { base64 } from './format.js';

/** @param {() => void} onSignedIn @returns {Content} */
export function signIn(onSignedIn) {
  const user = h('input', { autocomplete: 'username', autocapitalize: 'none' });
  const secret = h('input', { type: 'password', autocomplete: 'current-password', required: true });
  const status = h('div', { role: 'alert' });
  const fields = [
    h('label', {}, 'User name (optional with a token)', user),
    h('label', {}, 'Password or token', secret),
    h('button', { class: 'primary' }, 'Sign in'),
  ];
  const submit = async () => {
    const given = /^\s*brc_\w+\s*$/.test(secret.value) ? secret.value.trim() : secret.value;
    const headers = { authorization: `Basic ${base64(`${user.value.trim()}:${given}`)}` };
    try {
      await send('POST', '/v1/session', { headers });
      onSignedIn();
    } catch (error) {
      fill(status, failure(error));
    }
  };
  const help = note(
    prose(
      'The token of the first administrator is in `admin.token` in the data directory of the first node. To create another, run `breccia token USER`.',
    ),
  );
  const insecure = note('Browsers keep a session only over HTTPS. Open this page with https:// to sign in.');
  return h('section', {}, isSecureContext ? [form({ class: 'stacked' }, fields, submit), status, help] : insecure);
}
