// Starts nodes and Chromium for the tests of the console, whose arguments are PROGRAM and PICTURES.

const assert = require('node:assert/strict');
const { execFile, spawn } = require('node:child_process');
const { randomUUID } = require('node:crypto');
const { once } = require('node:events');
const fs = require('node:fs');
const os = require('node:os');
const path = require('node:path');
const readline = require('node:readline');
const { isDeepStrictEqual, promisify } = require('node:util');

const { chromium } = require('playwright-core');

const [program, pictures] = process.argv.slice(2).map((name) => path.resolve(name));
const WITHIN_MS = 120_000;
const HOSTILE = `<img src=x onerror="document.title='ran'"><script>document.title='ran'</script>`;
const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'console-'));
const nodes = [];

async function startNode(...options) {
  const data = `n${nodes.length}`;
  const anywhere = ['http', 'resp', 'peer', 'postgres'].flatMap((port) => [`--${port}`, '127.0.0.1:0']);
  const settings = [
    '--memory',
    '512MiB',
    '--log',
    'error',
    '--slow-threshold',
    '0ms',
    '--zone',
    `zone-${nodes.length % 3}`,
  ];
  const backups = ['--backup-url', 'backups', '--backup-key', 'none'];
  const child = spawn(program, ['serve', '--data', data, ...anywhere, ...settings, ...backups, ...options], {
    cwd: folder,
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  const node = { child, ended: once(child, 'exit') };
  nodes.push(node);
  for await (const line of readline.createInterface({ input: child.stdout, signal: AbortSignal.timeout(WITHIN_MS) })) {
    if (line === 'ready') return node;
    const [name, address] = line.split(' ');
    node[name] = address;
  }
  throw new Error('The node did not start.');
}

async function cli(...words) {
  const { stdout } = await promisify(execFile)(program, [...words, '--server', 'n0/admin.sock'], { cwd: folder });
  return stdout.trim();
}

async function rest(method, route, body) {
  // Leaders move while the cluster forms, and a node retries a write only if it has an id.
  const id = route.includes('/rows/') ? { 'idempotency-key': randomUUID() } : {};
  const response = await fetch(`http://${nodes[0].http}${route}`, {
    method,
    headers: { 'content-type': 'application/json', ...id },
    body: typeof body === 'object' ? JSON.stringify(body) : body,
  });
  assert.ok(response.ok, await response.text());
}

/** The names of controls without a label, and the texts with a contrast below WCAG's 4.5. */
function inaccessible() {
  const luminance = (color) => {
    const [red, green, blue] = color
      .match(/[\d.]+/g)
      .map((part) => (part / 255 <= 0.04045 ? part / 255 / 12.92 : ((part / 255 + 0.055) / 1.055) ** 2.4));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue + 0.05;
  };
  const background = (element) => {
    const color = getComputedStyle(element).backgroundColor;
    return color === 'rgba(0, 0, 0, 0)' ? background(element.parentElement) : color;
  };
  const faint = [...document.querySelectorAll('body :not(:disabled, option)')].filter((element) => {
    const ratio = luminance(getComputedStyle(element).color) / luminance(background(element));
    return element.checkVisibility() && element.textContent.trim() && Math.max(ratio, 1 / ratio) < 4.5;
  });
  const unnamed = [...document.querySelectorAll('a, button, input, select, textarea, [role=img]')].filter(
    (element) => !(element.ariaLabel ?? (element.labels?.[0] ?? element).textContent).trim(),
  );
  return [...faint, ...unnamed].map((element) => element.cloneNode().outerHTML);
}

class Visit {
  constructor(page) {
    this.page = page;
    this.errors = [];
    page.setDefaultTimeout(WITHIN_MS);
    page.on('pageerror', (error) => this.errors.push(error.message));
    page.on('dialog', () => this.errors.push('a dialog was opened'));
    page.on('console', (message) => {
      // The browser also logs every rejected request.
      if (message.type() === 'error' && !/^Failed to load resource/.test(message.text()))
        this.errors.push(message.text());
    });
    page.on('response', (response) => {
      // Steps provoke these rejections: a missing or wrong password, and invalid queries.
      const isProvoked = { 401: '/v1/session', 422: '/v1/sql' }[response.status()] === new URL(response.url()).pathname;
      if (response.status() >= 400 && response.status() < 500 && !isProvoked)
        this.errors.push(`${response.status()}: ${response.url()}`);
    });
    page.on('request', (request) => {
      const { host } = new URL(request.url().replace(/^blob:/, ''));
      if (!nodes.some((node) => node.http === host)) this.errors.push(request.url());
    });
  }

  sees(text) {
    return this.page.getByText(text).first().waitFor();
  }

  follow(name) {
    return this.page.getByRole('link', { name, exact: true }).first().click();
  }

  press(name) {
    return this.page.getByRole('button', { name, exact: true }).first().click();
  }

  /** The texts of the matching elements, once the page has loaded. */
  async texts(selector) {
    await this.page.getByText('Loading…').first().waitFor({ state: 'detached' });
    return this.page.locator(selector).allTextContents();
  }

  /** Waits until the table with this name has these cells, including its headings. */
  async seesTable(name, expected) {
    const rows = this.page.getByRole('group', { name, exact: true }).locator('tr');
    const read = () => rows.evaluateAll((all) => all.map((row) => [...row.cells].map((cell) => cell.textContent)));
    const deadline = Date.now() + WITHIN_MS;
    while (!isDeepStrictEqual(await read(), expected) && Date.now() < deadline) await this.page.waitForTimeout(100);
    assert.deepEqual(await read(), expected);
  }

  /** Signs in with the keyboard alone. */
  async signIn(user, secret) {
    await this.page.getByLabel('User name').fill(user);
    await this.page.keyboard.press('Tab');
    await this.page.keyboard.insertText(secret);
    await this.page.keyboard.press('Enter');
  }

  /** Checks the page in both themes and at three widths, and keeps pictures of it. */
  async inspect(name) {
    await this.page.getByText('Loading…').first().waitFor({ state: 'detached' });
    for (const [colorScheme, width] of [
      ['dark', 360],
      ['light', 800],
      ['dark', 1280],
      ['light', 1280],
    ]) {
      await this.page.emulateMedia({ colorScheme });
      await this.page.setViewportSize({ width, height: 800 });
      await this.page.screenshot({ path: path.join(pictures, `${name}-${colorScheme}-${width}.png`), fullPage: true });
      assert.ok(
        await this.page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
        `${name} fits ${width}`,
      );
      assert.deepEqual(await this.page.evaluate(inaccessible), [], `${name} in ${colorScheme}`);
    }
    assert.equal(await this.page.locator('main img, main script').count(), 0);
    assert.deepEqual(this.errors, []);
  }

  /** The values at the last point of the chart with this name, read with the keyboard. */
  async lastPoint(name) {
    await this.page.getByRole('img', { name }).focus();
    await this.page.keyboard.press('End');
    return this.page.locator('output:visible').textContent();
  }
}

/** Starts the nodes with `setUp`, and runs the steps in order, in one page. */
async function runSteps(setUp, steps, browserOptions) {
  const folders = process.env.PATH.split(path.delimiter);
  const browsers = ['chromium', 'chromium-browser', 'google-chrome'].flatMap((name) =>
    folders.map((at) => path.join(at, name)),
  );
  const executablePath = process.env.CHROMIUM ?? browsers.find(fs.existsSync);
  assert.ok(executablePath, 'Install Chromium, or name it with CHROMIUM=FILE.');
  let browser;
  let visit;
  try {
    await setUp();
    browser = await chromium.launch({ executablePath });
    // The browser does not know the cluster's CA.
    visit = new Visit(await (await browser.newContext({ ignoreHTTPSErrors: true, ...browserOptions })).newPage());
    for (const [name, step] of Object.entries(steps)) {
      console.log(`the console ${name}`);
      await step(visit);
    }
  } catch (error) {
    console.error(visit?.errors, (await visit?.page.locator('main').innerText())?.slice(0, 2000));
    console.error(error);
    process.exitCode = 1;
  } finally {
    await browser?.close();
    for (const { child } of nodes) child.kill('SIGKILL');
    await Promise.all(nodes.map(({ ended }) => ended));
    fs.rmSync(folder, { recursive: true });
  }
}

module.exports = { HOSTILE, cli, folder, nodes, program, rest, runSteps, startNode };
