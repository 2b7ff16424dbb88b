// Visits the page of an example in Chromium. What it shows must be what the service answers, and
// the text of users must stay text.
//
// Takes the name of the example, and its program. `page.rs` runs it. CHROMIUM=FILE names a browser
// that is not on the path.
'use strict';

const assert = require('node:assert/strict');
const { spawn } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const net = require('node:net');
const os = require('node:os');
const path = require('node:path');
const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { isDeepStrictEqual } = require('node:util');

const { chromium } = require('playwright-core');

const WITHIN_MS = 120_000;
const PHONE = { width: 360, height: 640 };
const BROWSERS = ['chromium', 'chromium-browser', 'google-chrome', 'google-chrome-stable'];
// Is not the same once somebody takes it for HTML, for part of a url or for a pattern.
const ODD = `"Ann's" <b>100 % tea & 🫖`;
// What the browser says when an archived page may not do what it tries.
const REFUSED = /Content Security Policy|document's frame is sandboxed/;

// Each gets the page, what calls a method with requests, and what waits for elements to have just
// these texts.
const visits = {
  async 'price-history'({ page, call, shows }) {
    const price = (store, price, since) => ({ store, price, since });
    await call('prices.v1.Prices/Record', {
      product: ODD,
      prices: [price(ODD, '9.50', '2026-01-01'), price(ODD, '12.99', '2026-03-01'), price('Oslo', '8', '2026-02-01')],
    });
    await page.getByLabel('Product').fill(ODD);
    await page.getByRole('button', { name: 'Show' }).click();
    const { prices } = await call('prices.v1.Prices/History', { product: ODD });
    const last = (store) => `${store} ${prices.findLast((price) => price.store === store).price}`;
    await shows('#stores div div', [last(ODD), last('Oslo')]);
    await page.locator('svg text', { hasText: 'Price' }).waitFor();
    const curves = await page.locator('svg path').evaluateAll((paths) => paths.map((path) => path.getAttribute('d')));
    assert.deepEqual(curves.map((curve) => curve.match(/[MV]/g).length), [2, 1], 'a step for each price');
    await page.getByRole('img', { name: 'Prices over time' }).hover();
    assert.match(await page.locator('output').textContent(), /Oslo: 8\.00/);
    const all = await call('prices.v1.Prices/Statistics', { beginWith: ODD });
    await shows('td:last-child', [all.prices, all.lowest, all.median, all.mean, all.highest]);
    await page.getByLabel('Product').fill('<i>');
    await page.keyboard.press('Enter');
    await shows('#message', ['There are no prices for <i>.']);
    await shows('svg, td', []);
  },

  async 'html-archive'({ page, call, shows }) {
    let asked = 0;
    const foreign = net.createServer((socket) => { asked += 1; socket.destroy(); }).unref();
    await once(foreign.listen(0, '127.0.0.1'), 'listening');
    const elsewhere = `http://127.0.0.1:${foreign.address().port}/`;
    const text = ODD.replace('&', '&amp;').replaceAll('<', '&lt;');
    const html = (name) => Buffer.from(`<meta charset="utf-8"><link rel="preconnect" href="${elsewhere}">
      <link rel="stylesheet" href="${elsewhere}"><h1>${name} ${text}</h1><img src="${elsewhere}" alt="">
      <script>document.querySelector('h1').textContent = 'A script ran.'</script>
      <a href="#end">End</a> <a href="next?q=1%25">Next</a> <p style="margin-top: 200vh" id="end">The end`);
    const kept = (path, at, name) => ({ host: 'a.example', path, at, html: html(name).toString('base64') });
    for (const one of [
      kept('/', '2026-01-01', 'Old'), kept('/', '2026-02-01', 'New'), kept('/next?q=1%', '2026-01-01', 'Next'),
    ]) await call('archive.v1.Archive/Store', { pages: [one] });

    const frame = page.frameLocator('iframe');
    await page.reload();
    await shows('p', ['There are 2 pages. Enter the host and path of one.']);
    await page.getByLabel('Page').fill('http://a.example');
    await page.getByRole('button', { name: 'Show' }).click();
    await shows('h1', [`New ${ODD}`], frame);
    const { times } = await call('archive.v1.Archive/Changes', { host: 'a.example', path: '/' });
    await shows('p a', times.map((time) => time.slice(0, 10)));
    await page.getByLabel('As of').fill('2026-01-31');
    await page.getByRole('button', { name: 'Show' }).click();
    await shows('h1', [`Old ${ODD}`], frame);
    await page.getByRole('link', { name: '2026-02-01' }).click();
    await shows('h1', [`New ${ODD}`], frame);
    await frame.getByRole('link', { name: 'End' }).click();
    await shows('#end:target', ['The end'], frame);
    await frame.getByRole('link', { name: 'Next' }).click();
    await shows('h1', [`Next ${ODD}`], frame);
    assert.equal(await page.getByLabel('Page').inputValue(), 'a.example/next?q=1%');
    assert.equal(asked, 0, 'an archived page asks no other server');
  },

  async metrics({ page, call, shows }) {
    const event = (value, user, tag) => ({ metric: ODD, value, user, tag });
    const events = [event(1, 'ann', ODD), event(2, 'ann', 'de'), event(5, ODD, 'de')];
    await call('metrics.v1.Metrics/Record', { events });
    await page.reload();
    const number = new Intl.NumberFormat('en', { maximumFractionDigits: 1 });
    for (const [tag, days, bars] of [['', '2', 48], ['de', '2', 48], [ODD, '30', 30]]) {
      await page.getByLabel('Tag').fill(tag);
      await page.getByLabel('Time').selectOption(days);
      await page.getByRole('button', { name: 'Show' }).click();
      const { total } = await call('metrics.v1.Metrics/Query', { metric: ODD, tag });
      const figures = [total.events, total.users, total.median, total.highestOf99Percent];
      await shows('figcaption b', figures.map((figure) => number.format(figure)));
      await shows('rect', Array(4 * bars).fill(''));
    }
    assert.equal(await page.getByLabel('Metric').inputValue(), ODD);
  },

  async 'crawl-scheduler'({ page, call, shows }) {
    const add = async (url) => {
      await page.getByLabel('URL').fill(url);
      await page.getByRole('button', { name: 'Add' }).click();
    };
    const urls = ['https://a.example/1', 'https://a.example/2', 'https://a.example/3', 'https://b.example/1'];
    const { refused } = await call('crawl.v1.Crawl/Add', { urls: [...urls, 'b.example/2', ODD] });
    await add(`c.example/${ODD}`);
    await shows('#message', ['Added.']);
    await add(`c.example/${ODD}`);
    await shows('#message', ['The page is already known.']);
    await add(ODD);
    await shows('#message', refused);
    const { hosts } = await call('crawl.v1.Crawl/Largest', { most: 20 });
    await shows('td:first-child', hosts.map(({ host }) => host));
    await shows('td:nth-child(2)', hosts.map(({ pages }) => pages));
    await page.getByRole('button', { name: 'Lease' }).click();
    await shows('#message', ['Leased for five minutes:']);
    const leased = await page.locator('li').allTextContents();
    const one = [urls[0], urls[3], new URL(`https://c.example/${ODD}`).href];
    assert.deepEqual(leased.sort(), one, 'a page of each host');
  },

  async facets({ page, call, shows }) {
    const product = (id, brand, category, store) => ({ id, title: `${id} ${ODD}`, brand, category, store });
    await call('search.v1.Search/Put', {
      products: [
        product('1', ODD, 'Home/Kitchen', 'Oslo'), product('2', ODD, 'Home/Garden', 'Lima'),
        product('3', 'Bob', 'Home/Kitchen', 'Lima'), product('4', 'Bob', `${ODD}/Tea`, ''),
      ],
    });
    await page.reload();
    const choose = (name) => page.locator('aside').getByRole('button', { name, exact: true }).first().click();
    const counts = async (query) => {
      const { products, facets, examples } = await call('search.v1.Search/Find', query);
      const values = facets.flatMap(({ values }) => values);
      await shows('.value > :first-child', values.map(({ value }) => value.split('/').at(-1) || 'none'));
      await shows('.value small', values.map(({ products }) => products));
      const found = examples.map(({ title, ...of }) => `${title} ${of.brand}, ${of.category}, ${of.store}`);
      assert.deepEqual((await page.locator('li').allTextContents()).sort(), found.sort());
      assert.ok((await page.locator('#message').textContent()).startsWith(`${products} products`));
    };
    await counts({});
    await choose(ODD);
    await counts({ brand: ODD });
    await choose('Home');
    await choose('Kitchen');
    await counts({ brand: ODD, category: 'Home/Kitchen' });
    await page.getByRole('button', { name: `${ODD} ×` }).click();
    await counts({ category: 'Home/Kitchen' });
  },
};

function browser() {
  const named = process.env.CHROMIUM, folders = process.env.PATH.split(path.delimiter);
  const found = BROWSERS.flatMap((name) => folders.map((folder) => path.join(folder, name))).find(fs.existsSync);
  if (named || found) return named || found;
  throw new Error('There is no Chromium on the path. `make test ALL=1` installs it, as does `apt install chromium`; '
    + 'CHROMIUM=/path/to/chromium names one that lies elsewhere.');
}

// Where a node that starts will serve.
async function address(node) {
  const lines = readline.createInterface({ input: node.stdout, signal: AbortSignal.timeout(WITHIN_MS) });
  for await (const line of lines) if (line.startsWith('http ')) return line.replace(' ', '://');
  throw new Error('The node does not start.');
}

async function visit(page, origin, use) {
  const wrong = [];
  page.on('pageerror', (error) => wrong.push(error.message));
  page.on('console', (message) => {
    if (message.type() === 'error' && !REFUSED.test(message.text())) wrong.push(message.text());
  });
  page.on('request', (request) => {
    if (request.frame() === page.mainFrame() && !request.url().startsWith(origin)) wrong.push(request.url());
  });
  page.setDefaultTimeout(WITHIN_MS);
  const call = async (method, request) => {
    const reply = await fetch(`${origin}/${method}`, {
      method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(request),
    });
    const text = await reply.text();
    assert.ok(reply.ok, text);
    return JSON.parse(text);
  };
  const shows = async (selector, expected, within = page) => {
    const until = Date.now() + WITHIN_MS;
    let texts;
    // It fails while the frame goes to another page.
    do texts = await within.locator(selector).allTextContents().catch(String);
    while (!isDeepStrictEqual(texts, expected) && Date.now() < until && await sleep(20, true));
    assert.deepEqual(texts, expected);
  };
  await page.goto(origin);
  await use({ page, call, shows });
  await page.setViewportSize(PHONE);
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), 'it fits on a phone');
  assert.deepEqual(wrong, []);
}

async function main([name, program]) {
  const executablePath = browser();
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'page-'));
  const anywhere = ['http', 'resp', 'peer'].flatMap((port) => [`--${port}`, '127.0.0.1:0']);
  const node = spawn(program, ['dev', ...anywhere], { cwd: folder, stdio: ['ignore', 'pipe', 'inherit'] });
  const ended = once(node, 'exit');
  let chrome;
  try {
    const origin = await address(node);
    chrome = await chromium.launch({ executablePath });
    await visit(await chrome.newPage(), origin, visits[name]);
  } finally {
    await chrome?.close();
    node.kill();
    await ended;
    fs.rmSync(folder, { recursive: true });
  }
}

main(process.argv.slice(2)).catch((error) => {
  console.error(error);
  process.exit(1);
});
