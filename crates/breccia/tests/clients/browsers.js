// Calls and watches the wallet example on a secured node, from pages on other origins in Chromium.
//
//   node browsers.js PROGRAM
//
// CHROMIUM=FILE names the browser.

const assert = require('node:assert/strict');
const { execFile, spawn } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const http = require('node:http');
const os = require('node:os');
const path = require('node:path');
const readline = require('node:readline');
const { promisify } = require('node:util');

const { chromium } = require('playwright-core');

const program = path.resolve(process.argv[2]);
const WITHIN_MS = 120_000;
/** Other tests do not use this address, so the node's port stays free while it restarts. */
const HOST = '127.0.0.60';
const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'browsers-'));
/** Two origins. The first is also the wallet's bank, and approves every charge. */
const [listed, unlisted] = [1, 2].map(() => http.createServer((_, response) => response.end('<!doctype html>')));
const addressOf = (server) => `${HOST}:${server.address().port}`;
const node = { http: `${HOST}:0` };
let token;

async function startNode() {
  const ports = ['--http', node.http, '--resp', `${HOST}:0`, '--peer', `${HOST}:0`];
  const settings = ['--shards', '2', '--log', 'error', '--cors-origins', `http://${addressOf(listed)}`];
  node.child = spawn(program, ['serve', '--data', 'data', ...ports, ...settings], {
    cwd: folder,
    env: { ...process.env, WALLET_BANK: addressOf(listed) },
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  node.ended = once(node.child, 'exit');
  const signal = AbortSignal.timeout(WITHIN_MS);
  for await (const line of readline.createInterface({ input: node.child.stdout, signal })) {
    if (line === 'ready') return;
    if (line.startsWith('http ')) node.http = line.split(' ')[1];
  }
  throw new Error('The node did not start.');
}

async function cli(...words) {
  const { stdout } = await promisify(execFile)(program, [...words, '--server', 'data/admin.sock'], { cwd: folder });
  return stdout.trim();
}

/** Returns what the page can read of a response, or 'blocked'. */
function send(page, route, options) {
  const inPage = async ([url, options]) => {
    const response = await fetch(url, options).catch(() => undefined);
    if (!response) return 'blocked';
    return { status: response.status, headers: Object.fromEntries(response.headers), body: await response.json() };
  };
  return page.evaluate(inPage, [`https://${node.http}${route}`, options]);
}

function call(page, method, request, more = {}) {
  const headers = { 'content-type': 'application/json', authorization: `Bearer ${token}`, ...more };
  return send(page, `/wallet.v1.Wallet/${method}`, { method: 'POST', headers, body: JSON.stringify(request) });
}

/** Opens an EventSource that records each balance and the code of each problem. */
async function watch(page, query) {
  const open = (url) => {
    const source = Object.assign(new EventSource(url), { seen: [] });
    source.onmessage = ({ data }) => source.seen.push(JSON.parse(data).cents);
    source.addEventListener('problem', ({ data }) => source.seen.push(JSON.parse(data).code));
    return source;
  };
  const url = `https://${node.http}/wallet.v1.Wallet/Watch?${new URLSearchParams(query)}`;
  const source = await page.evaluateHandle(open, url);
  return {
    sees: (text) => page.waitForFunction(([it, text]) => it.seen.includes(text), [source, text], { polling: 50 }),
    async closed() {
      await page.waitForFunction((it) => it.readyState === EventSource.CLOSED, source, { polling: 50 });
      return source.evaluate((it) => it.seen);
    },
  };
}

const steps = {
  async 'calls methods, and reads errors and their headers'(page) {
    const signUp = (headers) => call(page, 'SignUp', { account: 'anna', email: 'anna@example.com' }, headers);
    for (const _ of [1, 2]) assert.equal((await signUp({ 'idempotency-key': 'once' })).status, 200);
    assert.equal((await signUp()).body.grpc, 'AlreadyExists');
    assert.match((await signUp({ authorization: 'Bearer wrong' })).headers['www-authenticate'], /invalid_token/);
  },

  async 'gets nothing if its origin is not listed'(page) {
    await page.goto(`http://${addressOf(unlisted)}`);
    assert.equal(await call(page, 'TopUp', { to: 'anna', cents: 1000 }), 'blocked');
    assert.deepEqual(await (await watch(page, { account: 'anna', access_token: token })).closed(), []);
  },

  async "cannot use the console's session"(page) {
    const session = { headers: { 'breccia-session': '1' }, credentials: 'include' };
    await page.goto(`https://${node.http}/health/live`);
    await send(page, '/v1/session', { method: 'POST', headers: { authorization: `Bearer ${token}` } });
    assert.equal((await send(page, '/v1/session', session)).body.user, 'shop');
    await page.goto(`http://${addressOf(listed)}`);
    for (const options of [session, { headers: session.headers }, { credentials: 'include' }]) {
      assert.equal(await send(page, '/v1/session', options), 'blocked');
    }
    assert.equal((await send(page, '/v1/session')).status, 401);
  },

  async 'learns why a watch is rejected, and stops'(page) {
    const anonymous = await watch(page, { account: 'anna' });
    const missing = await watch(page, { account: 'nobody', access_token: token });
    assert.deepEqual([await anonymous.closed(), await missing.closed()], [['unauthenticated'], ['refused']]);
  },

  async 'watches through a restart and a crash, until its permission is revoked'(page) {
    const source = await watch(page, { account: 'anna', access_token: token });
    await source.sees('0');
    for (const [signal, balance] of Object.entries({ SIGTERM: '5', SIGKILL: '10' })) {
      node.child.kill(signal);
      await node.ended;
      await startNode();
      assert.equal((await call(page, 'TopUp', { id: signal, to: 'anna', cents: 5 })).status, 200);
      await source.sees(balance);
    }
    await cli('revoke', 'shop', 'read,write', 'wallet.v1.Wallet');
    const seen = await source.closed();
    assert.deepEqual([seen[1], seen.at(-1)], ['shutting-down', 'not-permitted']);
  },

  async 'can have its types generated from the OpenAPI document'(page) {
    const { default: generate, astToString } = require('openapi-typescript');
    const headers = { authorization: `Bearer ${token}` };
    const types = astToString(await generate((await send(page, '/openapi.json', { headers })).body));
    assert.match(types, /"wallet.v1.Account": \{[^}]*cents: string;/);
    assert.match(types, /"wallet.v1.Payment": \{[^}]*holdMs\?: number;/);
    assert.doesNotMatch(types, /Wallet.(Deposit|Charge)/);
  },
};

async function main() {
  const browsers = ['chromium', 'chromium-browser', 'google-chrome'].flatMap((name) =>
    process.env.PATH.split(path.delimiter).map((at) => path.join(at, name)),
  );
  const executablePath = process.env.CHROMIUM ?? browsers.find(fs.existsSync);
  assert.ok(executablePath, 'Install Chromium, or name it with CHROMIUM=FILE.');
  let browser;
  try {
    for (const server of [listed, unlisted]) await once(server.listen(0, HOST), 'listening');
    await startNode();
    for (const [user, ...grant] of [
      ['root', 'admin'],
      ['shop', 'read,write', 'wallet.v1.Wallet'],
    ]) {
      await cli('user', 'create', user);
      await cli('grant', user, ...grant);
      token = await cli('token', user);
    }
    await cli('secure', 'required');
    browser = await chromium.launch({ executablePath });
    // The browser does not know the cluster's CA.
    const page = await browser.newPage({ ignoreHTTPSErrors: true });
    page.setDefaultTimeout(WITHIN_MS);
    for (const [name, step] of Object.entries(steps)) {
      console.log(`a page ${name}`);
      await page.goto(`http://${addressOf(listed)}`);
      await step(page);
    }
  } finally {
    await browser?.close();
    node.child?.kill('SIGKILL');
    await node.ended;
    for (const server of [listed, unlisted]) server.close().closeAllConnections();
    fs.rmSync(folder, { recursive: true });
  }
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
