// Uses the console in Chromium, against three secured nodes of the wallet example.
//
//   node cluster.js PROGRAM PICTURES
//
// Screenshots of every page are left in the directory PICTURES. CHROMIUM=FILE names the browser.

const assert = require('node:assert/strict');
const { execFile } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const http = require('node:http');
const net = require('node:net');
const path = require('node:path');
const { promisify } = require('node:util');

const { HOSTILE, cli, folder, nodes, program, rest, runSteps, startNode } = require('./visit.js');

const PASSWORD = 'pässword 1';
/** Another origin, which is also the wallet's bank and fails all its calls. */
const foreign = http.createServer((request, response) => {
  if (request.method === 'GET') response.end('<!doctype html><title>Another origin</title>');
  else request.socket.destroy();
});

/** Creates a table with an index, a feed, a previous copy and a staged one. */
async function createOffers() {
  const columns = [
    { name: 'seller', type: 'text' },
    { name: 'price', type: 'integer' },
  ];
  await rest('POST', '/v1/tables', { name: 'offers', columns, key_template: '<img>{seller}', ttl_ms: 36 * 3_600_000 });
  await cli('table', 'stage', 'offers');
  for (const key of ["o'neil/1", 'other/1', 'secret/1'])
    await rest('PUT', `/v1/tables/offers:next/rows/${encodeURIComponent(key)}`, { seller: 'ann', price: 3 });
  await cli('table', 'publish', 'offers', '--keep-previous', '3h');
  await cli('table', 'alter', 'offers', '--changes', '90m');
  await cli('table', 'stage', 'offers');
  await rest('PUT', '/v1/tables/offers:next/columns', { columns: [...columns, { name: '<img>', type: 'text' }] });
  await cli('index', 'create', 'offers', 'seller,price', '--no-wait');
}

async function startCluster() {
  await once(foreign.listen(0, '127.0.0.1'), 'listening');
  process.env.WALLET_BANK = `127.0.0.1:${foreign.address().port}`;
  const first = await startNode('--shards', '4');
  await startNode('--join', first.peer);
  await startNode('--join', first.peer);
  const kinds = { pages: 'plain', prices: 'versioned', delays: 'monoid:quantiles', sellers: 'monoid:top:5' };
  for (const [name, kind] of Object.entries(kinds)) await rest('POST', '/v1/tables', { name, kind });
  await rest('PUT', `/v1/tables/pages/rows/${encodeURIComponent(HOSTILE)}`, HOSTILE);
  await rest('PUT', '/v1/tables/pages/rows/huge', 'x'.repeat(64 << 20));
  for (const [at, price] of [20, 24.5, 18, 21].entries()) {
    await rest('PUT', `/v1/tables/prices/rows/shoe?version_micros=${Date.UTC(2024, 3 * at, 1) * 1000}`, `${price}`);
    await rest('POST', '/v1/tables/delays/rows/all/merge', { operand: `${price ** 2}` });
    await rest('POST', '/v1/tables/sellers/rows/all/merge', { operand: `${price} ${at ? `shop ${at}` : HOSTILE}` });
  }
  await cli('table', 'create', 'stock', '--column', 'id:integer', '--column', 'price:decimal(9,2)');
  await rest('PUT', '/v1/tables/stock/rows/a', '{"id":9007199254740993,"price":2.50}');
  await rest('PUT', '/v1/tables/stock/rows/b', { id: 2, color: 'red' });
  await rest('PUT', '/v1/tables/stock/rows/c', 'no JSON');
  await rest('PUT', '/v1/tables/redis/rows/string', 'text');
  const set = JSON.stringify({ type: 'set', members: [{ member: 'm' }] });
  const exported = { key: 'set', value: set, version: Date.UTC(2024, 5, 1) * 1000 };
  fs.writeFileSync(path.join(folder, 'set.ndjson'), JSON.stringify(exported));
  await cli('import', 'redis', 'set.ndjson');
  await createOffers();
  await cli('user', 'create', 'anna');
  await cli('grant', 'anna', 'admin');
  await cli('user', 'create', 'reader');
  await cli('grant', 'reader', 'read', 'prices');
  for (const prefix of ["o'neil/", 'other/']) await cli('grant', 'reader', 'read', 'offers', '--prefix', prefix);
  await cli('user', 'create', 'observer');
  await cli('grant', 'observer', 'observe');
  await cli('grant', 'observer', 'read');
  const setting = promisify(execFile)(program, ['user', 'password', 'anna', '--server', 'n0/admin.sock'], {
    cwd: folder,
  });
  setting.child.stdin.end(`${PASSWORD}\n`);
  await setting;
  await cli('secure', 'required');
  for (const user of ['reader', 'observer']) tokens[user] = await cli('token', user);
}

/** Created well before they are used, because a new token takes a moment to reach the other nodes. */
const tokens = {};

const steps = {
  async 'signs in, and the session is valid on every node'(visit) {
    await visit.page.goto(`https://${nodes[0].http}/`);
    await visit.signIn('anna', 'wrong password');
    await visit.sees('is wrong or no longer valid');
    await visit.inspect('sign-in');
    await visit.signIn('anna', PASSWORD);
    await visit.sees('All 3 nodes are up');
    await visit.page.goto(`https://${nodes[1].http}/console`);
    await visit.sees('Signed in as anna');
  },

  async 'shows hostile and huge rows as text'(visit) {
    await visit.follow('Tables');
    assert.match(await visit.page.locator('tbody tr').first().textContent(), /^pages~?64 MiB/);
    await visit.inspect('tables');
    await visit.follow('pages');
    await visit.sees('(64 MiB)');
    await visit.inspect('table');
    await visit.follow(HOSTILE);
    assert.equal(await visit.page.locator('pre').textContent(), HOSTILE);
    await visit.page.goBack();
    await visit.follow('huge');
    await visit.sees('These are the first 64 KiB of 64 MiB');
    const [download] = await Promise.all([visit.page.waitForEvent('download'), visit.press('Download the value')]);
    assert.equal(fs.statSync(await download.path()).size, 64 << 20);
    await visit.page.goto(`${visit.page.url().split('#')[0]}#/tables/${encodeURIComponent(HOSTILE)}`);
    await visit.page.locator('.critical', { hasText: '<img' }).first().waitFor();
    await visit.inspect('unknown-table');
  },

  async 'shows declared columns, and no version for a Redis string'(visit) {
    const rowsOf = async (table) => {
      await visit.follow('Tables');
      await visit.follow(table);
      const rows = visit.page.getByRole('group', { name: 'Rows', exact: true }).locator('tr');
      await rows.first().waitFor();
      return rows.evaluateAll((all) => all.map((row) => [...row.cells].map((cell) => cell.textContent)));
    };
    assert.deepEqual(await rowsOf('stock'), [
      ['Key', 'id', 'price', 'Other content'],
      ['a', '9007199254740993', '2.50', ''],
      ['b', '2', 'null', '{"color":"red"}'],
      ['c', '', '', 'no JSON'],
    ]);
    await visit.inspect('columns');
    assert.deepEqual((await rowsOf('redis')).at(-1), ['string', 'text', '']);
  },

  async 'shows the definition, indexes, copies and feed of a table'(visit) {
    await visit.follow('Tables');
    await visit.follow('offers');
    for (const text of [
      '<img>{seller}',
      '1 day 12 hours',
      'keeps 1 hour 30 minutes',
      'price integer',
      /Staged \d+ \w+ ago/,
      'it adds <img>',
      /2 hours \d+ minutes left for a rollback/,
      'breccia table rollback offers',
    ])
      await visit.sees(text);
    await visit.page.getByRole('row', { name: 'seller, price ready' }).waitFor();
    await visit.press('Follow');
    await visit.sees('Waiting for changes');
    await cli('put', 'offers', 'secret/2', HOSTILE);
    await visit.page.getByRole('group', { name: 'Changes' }).getByText(HOSTILE).waitFor();
    await visit.inspect('offers');
    await visit.follow('offers:previous');
    await visit.sees('Only SQL can read');
    await visit.follow('Compare the row counts');
    await visit.press('Run');
    await visit.page.getByRole('row', { name: 'offers:next 0' }).waitFor();
  },

  async 'travels through versions, and draws them and sketches'(visit) {
    await visit.follow('Tables');
    await visit.follow('prices');
    await visit.page.getByRole('slider').press('Home');
    await visit.page.getByRole('cell', { name: '20', exact: true }).waitFor();
    await visit.press('Compact now');
    await visit.sees('and now take');
    await visit.inspect('versioned');
    await visit.follow('shoe');
    assert.match(await visit.lastPoint('The versions over time'), /Value: 21$/);
    await visit.inspect('history');
    for (const [table, text] of [
      ['delays', 'Percentile'],
      ['sellers', HOSTILE],
    ]) {
      await visit.follow('Tables');
      await visit.follow(table);
      await visit.follow('all');
      await visit.page.getByRole('heading', { name: 'Row', exact: true }).waitFor();
      await visit.sees(text);
      await visit.inspect(table);
    }
  },

  async 'runs queries'(visit) {
    await visit.follow('Query');
    const editor = visit.page.getByLabel('SQL');
    const run = async (sql, expected) => {
      await editor.fill(sql);
      await editor.press('Control+Enter');
      await visit.sees(expected);
    };
    await editor.fill('select * from pri');
    await visit.press('prices');
    assert.equal(await editor.inputValue(), 'select * from prices');
    await visit.press('Explain');
    await visit.sees(/Scan .*on prices .*actual rows=/);
    await visit.inspect('plan');
    const digits = '(values (0), (1), (2), (3), (4), (5), (6), (7), (8), (9))';
    await run(
      `select a.column1 from ${[...'abcdef'].map((name) => `${digits} ${name}`).join(', ')}`,
      'The first 1,000 rows',
    );
    await run(`select repeat(_key, 3000000) from prices`, 'The rest is too large');
    await run('select 9007199254740992 + 1 as exact', '9007199254740993');
    await run('select id from stock', /row "c" does not fit/);
    await visit.page.getByLabel('Skip unfit rows').check();
    await run('select id from stock', /^2 rows .* Skipped 1 row /);
    await run(
      'with recursive r(n) as (select 3 union all select n - 1 from r where n > 0) select 6 % n from r',
      'by zero',
    );
    await run('select "<b>" from prices', 'column "<b>" does not exist');
    await run(`select * from (values ('<i>', 3), ('b', 5)) as t(name, sold)`, '2 rows');
    await visit.page.getByLabel('Show as').selectOption('Chart');
    assert.equal(await visit.lastPoint('sold by name'), 'b\nsold: 5');
    await visit.inspect('chart');
  },

  async 'calls a service, drops its failing call, and finds that in the history'(visit) {
    const call = async (method, fields) => {
      await visit.follow(method);
      await visit.sees(`Call ${method}`);
      for (const [name, value] of Object.entries(fields))
        await visit.page.getByLabel(new RegExp(`^${name} `)).fill(value);
      await visit.press('Call');
    };
    await visit.follow('Services');
    await call('SignUp', { account: 'ann', email: 'ann@example.org' });
    await visit.page.locator('pre', { hasText: '{' }).waitFor();
    await call('TopUp', { id: 'first', to: 'ann', cents: '500' });
    await visit.sees(/failing, \d+ failure/);
    await visit.inspect('services');
    const id = await visit.page.locator('td code').first().textContent();
    await visit.press('Drop…');
    assert.ok(await visit.page.getByRole('button', { name: 'Drop', exact: true }).isDisabled());
    await visit.page.getByLabel('to confirm').fill(id);
    await visit.page.keyboard.press('Enter');
    await visit.sees('1 call dropped');
    await visit.page.getByLabel('Key', { exact: true }).fill('ann');
    await visit.press('Search');
    const finished = visit.page.getByRole('group', { name: 'Finished calls' });
    assert.match(await finished.locator('tr', { hasText: id }).textContent(), /effect .*dropped/);
    await visit.inspect('history');
    await visit.page.getByLabel('Key', { exact: true }).fill('nobody');
    await visit.press('Search');
    await visit.sees('No call in the history matches');
  },

  async 'shows backups, busy keys, slow requests and users'(visit) {
    await visit.follow('Backups');
    await visit.press('Back up now');
    await visit.sees('Backup 1 is complete');
    await visit.sees('--backup 1');
    await visit.inspect('backups');
    await visit.page.evaluate(async () => {
      for (let reads = 0; reads < 40; reads++)
        await fetch('../v1/tables/prices/rows/shoe', { headers: { 'breccia-session': '1' } });
    });
    await visit.follow('Slow and busy');
    assert.match(
      await visit.page.getByRole('group', { name: 'Busiest keys' }).locator('tbody tr').first().textContent(),
      /^shoeprices/,
    );
    await visit.sees('rows that were not cached');
    await visit.inspect('activity');
    await visit.follow('Users');
    await visit.sees('create user anna');
    await visit.inspect('users');
    await visit.follow('Overview');
    await visit.page
      .locator('.facts', { hasText: /Largest tablepages.*Busiest keyshoe.*Last backup\d+ \w+ ago/ })
      .waitFor();
    await visit.inspect('overview');
  },

  async 'lists an idle transaction, and terminates it'(visit) {
    const [host, port] = nodes[1].postgres.split(':');
    const client = net.connect(Number(port), host).resume();
    for (const [kind, text] of [
      ['', '\0\x03\0\0user\0anna\0database\0breccia\0\0'],
      ['p', `${PASSWORD}\0`],
      ['Q', `begin; /* ${HOSTILE} */\0`],
    ]) {
      const length = Buffer.alloc(4);
      length.writeUInt32BE(Buffer.byteLength(text) + 4);
      client.write(Buffer.concat([Buffer.from(kind), length, Buffer.from(text)]));
    }
    const closed = once(client, 'close');
    await visit.follow('Slow and busy');
    const row = visit.page.getByRole('group', { name: 'Connections', exact: true }).locator('tbody tr');
    await row.filter({ hasText: 'idle in transaction' }).filter({ hasText: HOSTILE }).waitFor();
    await visit.inspect('connections');
    const id = await row.locator('td, th').first().textContent();
    await visit.press('Terminate…');
    await visit.page.getByLabel('to confirm').fill(id);
    await visit.page.keyboard.press('Enter');
    await closed;
    await visit.sees('0 open;');
  },

  async 'changes nothing for a page of another origin'({ page }) {
    const other = await page.context().newPage();
    await other.goto(`http://127.0.0.1:${foreign.address().port}/`);
    await other.evaluate(async (url) => {
      const request = { method: 'POST', credentials: 'include', body: '{"name": "planted"}' };
      await fetch(url, { ...request, mode: 'no-cors' }).catch(() => null);
      await fetch(url, { ...request, headers: { 'content-type': 'application/json', 'breccia-session': '1' } }).catch(
        () => null,
      );
    }, `https://${nodes[1].http}/v1/tables`);
    await other.close();
    assert.doesNotMatch(await cli('table', 'list'), /planted/);
  },

  async 'offers a reader only tables and queries, within the permitted prefixes'(visit) {
    await visit.press('Sign out');
    await visit.signIn('', tokens.reader);
    await visit.sees('Your tables');
    assert.deepEqual(await visit.texts('nav a'), ['Tables', 'Query']);
    assert.deepEqual(await visit.texts('tbody a'), ['offers', 'prices']);
    await visit.follow('offers');
    await visit.sees("o'neil/1");
    await visit.follow('other/');
    await visit.sees('other/1');
    assert.deepEqual(await visit.texts('main button'), ['Show', 'Follow', 'Stop']);
    assert.deepEqual(await visit.texts('.copy a, .copy code'), []);
    await visit.inspect('reader');
    await visit.follow('Query with SQL');
    await visit.press('Run');
    await visit.sees(/^2 rows in/);
    await visit.page.goto(`${visit.page.url().split('#')[0]}#/users`);
    await visit.sees('This page needs the permission admin');
    assert.deepEqual(visit.errors, []);
  },

  async 'offers an observer no changes'(visit) {
    await visit.press('Sign out');
    await visit.signIn('', tokens.observer);
    for (const [links, text, buttons] of [
      [['Backups'], 'Restore points', []],
      [['Cluster', nodes[1].http], 'gRPC and REST', []],
      [['Tables', 'stock'], 'no JSON', ['Count exactly', 'Show']],
      [['Services'], 'TopUp', []],
    ]) {
      for (const link of links) await visit.follow(link);
      await visit.sees(text);
      assert.deepEqual(await visit.texts('main button'), buttons);
    }
    const methods = await visit.texts('tbody a');
    assert.ok(methods.includes('Watch') && !methods.includes('TopUp'), methods.join());
    assert.deepEqual(visit.errors, []);
    await visit.press('Sign out');
    await visit.signIn('anna', PASSWORD);
  },

  async 'shows replicas arriving on a new node, and a killed node'(visit) {
    await visit.follow('Cluster');
    const added = await startNode('--join', await cli('join-token'));
    await visit.page
      .locator('.node', { hasText: added.http })
      .locator('.replica', { hasText: /^s\d/ })
      .first()
      .waitFor();
    await visit.follow('Movement');
    await visit.inspect('movement');
    await visit.follow('Overview');
    await visit.sees('All 4 nodes are up');
    await cli('maintenance', 'start', '--zone', 'zone-1', '--for', '1h');
    nodes[2].child.kill('SIGKILL');
    const killed = Date.now();
    await visit.sees(`1 of 4 nodes is down: ${nodes[2].http}`);
    console.log(`    the page showed the killed node after ${Date.now() - killed} ms`);
    await visit.sees(`node ${nodes[2].http}: does not respond`);
    await visit.inspect('overview-degraded');
    await visit.follow('Cluster');
    await visit.sees('Down:');
    await visit.page.locator('.node', { hasText: nodes[1].http }).getByText('In maintenance until').waitFor();
    await visit.inspect('cluster');
    await visit.follow(nodes[1].http);
    await visit.sees('Requests per second');
    assert.equal(await visit.page.getByText('Not included').count(), 0, 'only this node was asked');
    await visit.inspect('node');
  },

  async 'tells a reader when its own node is down'(visit) {
    await visit.press('Sign out');
    await visit.signIn('', tokens.reader);
    await visit.follow('prices');
    await visit.sees('shoe');
    nodes[1].child.kill('SIGSTOP');
    await visit.page.getByRole('alert').getByRole('link', { name: nodes[0].http }).waitFor();
    assert.deepEqual(visit.errors, []);
  },
};

runSteps(startCluster, steps).finally(() => foreign.close().closeAllConnections());
