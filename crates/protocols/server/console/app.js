// Starts the console: shows the page that the address names, and watches the connection.

import { ApiError, events, forgetReports, get, send } from './api.js';
import { action, failure, fill, h, link, note } from './dom.js';
import { activity } from './pages/activity.js';
import { backups } from './pages/backups.js';
import { cluster } from './pages/cluster.js';
import { movement } from './pages/movement.js';
import { overview } from './pages/overview.js';
import { query } from './pages/query.js';
import { services } from './pages/services.js';
import { tables } from './pages/tables.js';
import { users } from './pages/users.js';
import { has, mayCall, setPermissions } from './permissions.js';
import { signIn } from './sign-in.js';

/** @type {[name: string, title: string, render: (page: Page) => Content, needs?: Schemas['Permission']['right']][]} */
const PAGES = [
  ['', 'Overview', overview, 'observe'],
  ['cluster', 'Cluster', cluster, 'observe'],
  ['tables', 'Tables', tables],
  ['query', 'Query', query, 'read'],
  ['activity', 'Slow and busy', activity, 'observe'],
  ['movement', 'Movement', movement, 'observe'],
  ['backups', 'Backups', backups, 'observe'],
  ['services', 'Services', services],
  ['users', 'Users', users, 'admin'],
];
/** The interval between checks of the connection, and the time that each may take. */
const CHECK_MS = 2000;

/** @param {string} selector */
const find = (selector) => document.querySelector(selector) ?? h('div');

/** @type {Schemas['Session'] | null} */
let session = null;
let hasServices = false;
/** @type {string[]} */
let addresses = [];
let shown = new AbortController();

/** @param {string} title @param {(signal: AbortSignal) => Content} render */
function show(title, render) {
  shown.abort();
  forgetReports();
  shown = new AbortController();
  document.title = `${title} · Breccia`;
  const heading = h('h1', { tabindex: -1 }, title);
  fill(find('#page'), [heading, render(shown.signal)]);
  heading.focus({ preventScroll: true });
  scrollTo(0, 0);
}

function route() {
  if (session && !has('observe') && /^#?\/*$/.test(location.hash)) history.replaceState(null, '', '#/tables');
  const url = new URL(`page:/${location.hash.replace(/^#\/*/, '')}`);
  const [name, ...path] = url.pathname.slice(1).split('/').map(decoded);
  const pages = PAGES.filter(([id]) => session && (id !== 'services' || hasServices || id === name));
  const links = pages
    .filter(([, , , needs]) => !needs || has(needs))
    .map(([id, title]) => h('a', { href: `#/${id}`, 'aria-current': id === name && 'page' }, title));
  fill(find('nav'), links);
  if (!session || name === 'sign-in') return show('Sign in', () => signIn(start));
  const page = pages.find(([id]) => id === name);
  if (!page) return show('Not found', () => note('The console has no such page.'));
  const [, title, render, needs] = page;
  if (needs && !has(needs)) return show(title, () => note(`This page needs the permission ${needs}.`));
  show(name === 'tables' && path[0] ? `Table ${path[0]}` : title, (signal) =>
    render({ path, query: url.searchParams, signal }),
  );
}

/** @param {string} part */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

function showAccount() {
  const status = h('div', { role: 'status' });
  const signOut = action('Sign out', status, async () => {
    // A poll that is rejected meanwhile would show the form twice, and clear what the user has typed.
    shown.abort();
    await send('DELETE', '/v1/session').catch((error) => {
      route();
      throw error;
    });
    // The next user may have no permission for this page.
    history.replaceState(null, '', '#/');
    await start();
    return null;
  });
  const anonymous =
    session?.access === 'mixed' ? link('Sign in', ['sign-in']) : session && note('Open mode: no sign-in');
  fill(find('#account'), session?.user ? [note(`Signed in as ${session.user}`), signOut, status] : anonymous);
}

async function start() {
  try {
    session = await get('/v1/session');
    setPermissions(session);
    hasServices = (await get('/v1/services')).methods.some((method) => has('observe') || mayCall(method));
  } catch (error) {
    session = null;
    if (!(error instanceof ApiError && error.status === 401)) {
      setTimeout(start, CHECK_MS);
      return show('Not available', () => failure(error));
    }
  }
  if (session?.user && location.hash === '#/sign-in') history.replaceState(null, '', '#/');
  showAccount();
  route();
  // A user without permissions gets no list, and so no links to other nodes.
  if (session)
    addresses = await get('/v1/nodes').then(
      ({ nodes }) => nodes.map((node) => node.address),
      () => [],
    );
}

/** Says so whenever the node that serves the console is down. */
async function watchConnection() {
  const isLive =
    document.hidden ||
    (await send('GET', '/health/live', { signal: AbortSignal.timeout(CHECK_MS) }).then(
      () => true,
      () => false,
    ));
  const others = addresses.filter((address) => address && address !== location.host);
  const links = others.map((host) => [
    ' ',
    h('a', { href: `${location.protocol}//${host}/console/${location.hash}` }, host),
  ]);
  const banner = find('#connection');
  if (isLive || !banner.hasChildNodes()) {
    fill(
      banner,
      !isLive && [
        h('strong', {}, `The node at ${location.host} does not respond.`),
        ' This page may be out of date.',
        links.length > 0 && [' Try another node:', links],
      ],
    );
  }
  setTimeout(watchConnection, CHECK_MS);
}

events.addEventListener('unauthenticated', () => {
  if (!session) return;
  session = null;
  showAccount();
  route();
});
addEventListener('hashchange', route);
start();
watchConnection();
