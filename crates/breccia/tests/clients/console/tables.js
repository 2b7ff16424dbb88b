// Compares what the console shows of typed tables and queries with what psql would, on one open node.
//
//   node tables.js PROGRAM PICTURES
//
// Screenshots are left in the directory PICTURES. CHROMIUM=FILE names the browser.

const assert = require('node:assert/strict');
const fs = require('node:fs');
const path = require('node:path');

const { HOSTILE, cli, folder, nodes, rest, runSteps, startNode } = require('./visit.js');

/** Lies west of UTC, has daylight saving time, and is not a whole number of hours away. */
const ZONE = 'America/St_Johns';

const padded = (id) => String(id).padStart(19, '0');
const write = (sql, ...parameters) => rest('POST', '/v1/statements', { sql, parameters });
const open = (visit, page) => visit.page.goto(`http://${nodes[0].http}/console/#/${page}`);
/** The cells of the rows of `numbers` from one id to another. */
const numbers = (first, last) => [
  ['Key', 'id'],
  ...Array.from({ length: last - first + 1 }, (_, at) => [padded(first + at), String(first + at)]),
];

async function setUp() {
  await startNode('--shards', '2');
  for (const sql of [
    `create table sales (id bigint primary key, "2026" text unique, price numeric(10,2) check (price > 0),
       ratio numeric, paid timestamptz, due timestamp, attrs jsonb, seen timestamptz[])`,
    `insert into sales values
       (2, '2026-07-01T12:00:00Z', 19.9, 0.0000001000, '2026-07-01 12:00:00.123456+00', '2026-07-01 12:00',
        '{"b": 9007199254740993, "1": 1.10}', '{"2026-01-01 00:00+00", null}'),
       (-3, null, 1, 9007199254740993, null, null, 'null', null)`,
    'create unique index by_price on sales (price, ratio)',
    'create table visits (city text, id int, at timestamptz, who text, primary key (city, id, at, who))',
    `insert into visits values ('a/b%', 2, '2026-07-01 12:00+00', 'ann'), ('a/b%', 2, '2026-07-02 12:00+00', 'bo'),
       ('a/b%', 20, '2026-07-01 12:00+00', 'cy'), ('a', 2, '2026-07-01 12:00+00', 'di')`,
    'create table numbers (id int primary key)',
    'insert into numbers select generate_series(1, 100)',
  ])
    await write(sql);
  await write("insert into visits values ($1, 1, '2026-07-01 12:00+00', 'ed')", HOSTILE);
  await rest('PUT', '/v1/tables/sales/rows/20', '{"id":20,"price":2.5,"paid":"2026-01-01T01:00:00+01:00","attrs":"a"}');
  fs.writeFileSync(path.join(folder, 'shops.csv'), 'city,id\na/b,2\na/b,20\n');
  await cli('import', 'shops', 'shops.csv', '--key', '{{s}}{city}:{id}');
  await write('alter table shops set (typed = true)');
  await cli('table', 'create', 'loose', '--column', 'n:float', '--column', 'at:timestamp');
  await rest(
    'PUT',
    '/v1/tables/loose/rows/a',
    '{"z":[1.0,"]"],"n":0.0000001000,"at":"2026-07-01T12:00:00Z","7":1e400}',
  );
  for (const [name, kind, operand] of [
    ['sums', 'monoid:sum:i64', '9007199254740993'],
    ['means', 'monoid:mean:i64', '9007199254740993'],
    ['tops', 'monoid:top:3', '1234.56 presented'],
  ]) {
    await rest('POST', '/v1/tables', { name, kind });
    await rest('POST', `/v1/tables/${name}/rows/all/merge`, { operand });
  }
}

async function query(visit, sql, button = 'Run') {
  await visit.page.getByLabel('SQL').fill(sql);
  await visit.press(button);
}

/** Fills all fields of a search, and submits it. */
async function search(visit, formName, ...values) {
  const inputs = visit.page.getByRole('form', { name: formName }).getByRole('searchbox');
  await inputs.first().waitFor();
  for (const [at, input] of (await inputs.all()).entries()) await input.fill(values[at] ?? '');
  await inputs.first().press('Enter');
}

/** Waits until the last column of the rows has exactly these texts. */
function seesLastColumn(visit, expected) {
  const matches = (expected) =>
    [...document.querySelectorAll('[aria-label=Rows] td:last-child')].map((cell) => cell.textContent).join() ===
    expected;
  return visit.page.waitForFunction(matches, expected.join());
}

const steps = {
  async 'shows the stored digits, the scale of numerics, and instants in the local zone'(visit) {
    await open(visit, 'tables/sales');
    await visit.seesTable('Rows', [
      ['Key', 'id', '2026', 'price', 'ratio', 'paid', 'due', 'attrs', 'seen'],
      ['-9223372036854775805', '-3', 'null', '1.00', '9007199254740993', 'null', 'null', 'null', 'null'],
      [
        padded(2),
        '2',
        '2026-07-01T12:00:00Z',
        '19.90',
        '0.0000001000',
        '2026-07-01 09:30:00.123456-02:30',
        '2026-07-01 12:00:00',
        '{"1": 1.10, "b": 9007199254740993}',
        '["2025-12-31 20:30:00-03:30",null]',
      ],
      [padded(20), '20', 'null', '2.50', 'null', '2025-12-31 20:30:00-03:30', 'null', '"a"', 'null'],
    ]);
    await visit.inspect('typed');
    await open(visit, 'tables/loose');
    await visit.seesTable('Rows', [
      ['Key', 'n', 'at', 'Other content'],
      ['a', '0.0000001000', '2026-07-01 09:30:00-02:30', '{"z":[1.0,"]"],"7":1e400}'],
    ]);
  },

  async 'shows the digits of monoids'(visit) {
    for (const [table, text] of [
      ['sums', '9007199254740993'],
      ['means', '9007199254740993'],
      ['tops', '1234.56'],
    ]) {
      await open(visit, `tables/${table}`);
      await visit.sees(`breccia scan ${table}`);
      await visit.page.getByRole('group', { name: 'Rows', exact: true }).getByText(text).waitFor();
      await visit.follow('all');
      await visit.sees(`breccia get ${table}`);
      await visit.page.getByText(text, { exact: true }).waitFor();
    }
  },

  async 'lists constraints, and says how to turn the feed on'(visit) {
    await open(visit, 'tables/sales');
    await visit.seesTable('Constraints', [
      ['Constraint', 'Rule'],
      ['sales_2026_key', 'unique (2026)'],
      ['by_price', 'unique (price, ratio)'],
      ['sales_price_check', 'check (price > (0)::numeric)'],
    ]);
    const command = await visit.page.getByText('breccia table alter').textContent();
    await cli(...command.split(' ').slice(1));
    await visit.sees('The table was altered');
    await visit.sees('keeps 1 day');
  },

  async 'searches rows by the columns of their key'(visit) {
    for (const [table, values, expected] of [
      ['numbers', ['2'], ['2']],
      ['numbers', [' +0020 '], ['20']],
      ['visits', ['a'], ['di']],
      ['visits', ['a/b%'], ['ann', 'bo', 'cy']],
      ['visits', ['a/b%', '2'], ['ann', 'bo']],
      ['visits', ['a/b%', '2', '2026-07-01 09:30'], ['ann']],
      ['visits', ['a/b%', '2', '2026-07-02T14:00:00+02', 'b'], ['bo']],
      ['visits', [HOSTILE], ['ed']],
      ['shops', ['a/b', '2'], ['2']],
      ['shops', ['a/b'], ['2', '20']],
    ]) {
      if (!visit.page.url().includes(table)) await open(visit, `tables/${table}`);
      await visit.sees(`breccia scan ${table}`);
      await search(visit, 'Search rows', ...values);
      await seesLastColumn(visit, expected);
    }
    await search(visit, 'Search rows', '', '2');
    await visit.sees('To search by id, also enter city');
    await search(visit, 'Search rows', 'a', HOSTILE);
    await visit.sees('For id, enter a value of type bigint');
    await open(visit, 'tables/sales?key.id=-3');
    await visit.sees('-9223372036854775805');
    await seesLastColumn(visit, ['null']);
  },

  async 'follows the changes of one key until it is stopped'(visit) {
    for (const [table, values, column] of [
      ['numbers', ['2'], 'id'],
      ['shops', ['a/b', '2'], 'city'],
    ]) {
      await cli('table', 'alter', table, '--changes', '1h');
      await open(visit, `tables/${table}`);
      await visit.sees(`breccia changes ${table}`);
      await search(visit, 'Follow changes', ...values);
      await visit.sees('Waiting for changes');
      for (const id of [20, 2]) await write(`delete from ${table} where id = ${id} and ${column} is not null`);
      const keys = visit.page.getByRole('group', { name: 'Changes' }).locator('td:nth-child(3)');
      await keys.getByText(/2$/).waitFor();
      await visit.press('Stop');
      await visit.sees('Stopped.');
      assert.deepEqual(await keys.allTextContents(), [table === 'shops' ? '{s}a/b:2' : padded(2)]);
      assert.ok(await visit.page.getByRole('button', { name: 'Stop' }).isDisabled());
    }
    await write('insert into numbers values (2), (20)');
  },

  async 'turns pages in both directions, and keeps them in the history'(visit) {
    await open(visit, 'tables/numbers');
    for (const first of [26, 51, 76]) {
      await visit.press('Next 25 rows');
      await visit.seesTable('Rows', numbers(first, first + 24));
    }
    assert.equal(await visit.page.getByRole('button', { name: 'Next' }).count(), 0);
    await visit.follow(padded(80));
    await visit.sees('{"id":80}');
    for (const first of [76, 51]) {
      await visit.page.goBack();
      await visit.seesTable('Rows', numbers(first, first + 24));
    }
    await visit.page.reload();
    for (const first of [26, 1]) {
      await visit.press('Previous 25 rows');
      await visit.seesTable('Rows', numbers(first, first + 24));
    }
    assert.equal(await visit.page.getByRole('button', { name: 'Previous' }).count(), 0);
  },

  async 'runs queries, and keeps the order, digits and zones of their columns'(visit) {
    await open(visit, 'query');
    await query(visit, 'select price, "2026", paid, due, ratio, id from sales where id = 2');
    await visit.seesTable('Result', [
      ['price', '2026', 'paid', 'due', 'ratio', 'id'],
      ['19.90', '2026-07-01T12:00:00Z', '2026-07-01 09:30:00.123456-02:30', '2026-07-01 12:00:00', '0.0000001000', '2'],
    ]);
    await query(visit, "select max(paid), 'x' as __proto__ from sales");
    await visit.seesTable('Result', [
      ['max', '__proto__'],
      ['2026-07-01 09:30:00.123456-02:30', 'x'],
    ]);
    await query(visit, 'select max(due) as paid from sales');
    await visit.seesTable('Result', [['paid'], ['2026-07-01 12:00:00']]);
    await query(
      visit,
      "select paid + interval '1 hour' as due, paid at time zone 'UTC' as paid from sales where id = 2",
    );
    await visit.seesTable('Result', [
      ['due', 'paid'],
      ['2026-07-01 10:30:00.123456-02:30', '2026-07-01 12:00:00.123456'],
    ]);
    await query(visit, 'select a.id, b.id from numbers a join numbers b on b.id = a.id + 1 where a.id = 7');
    await visit.seesTable('Result', [
      ['id', 'id_2'],
      ['7', '8'],
    ]);
    await query(visit, 'select id from numbers where id < 0');
    await visit.seesTable('Result', [['id']]);
    for (const [sql, title, expected] of [
      [`select 'JFK' as origin, 9007199254740993 as "2026"`, '2026 by origin', 'JFK\n2026: 9007199254740993'],
      ["select date '2026-07-01' as day, 1 as n", 'n by day', '2026-07-01 00:00:00\nn: 1'],
    ]) {
      await query(visit, sql);
      await visit.sees(/^1 row in/);
      await visit.page.getByLabel('Show as').selectOption('Chart');
      assert.equal(await visit.lastPoint(title), expected);
    }
  },

  async 'shows the results, plans and errors of psql'(visit) {
    await query(visit, 'select min(price), max(price), max(ratio) as ratio, avg(id) from sales');
    await visit.seesTable('Result', [
      ['min', 'max', 'ratio', 'avg'],
      ['1.00', '19.90', '9007199254740993', '6.3333333333333333'],
    ]);
    await query(visit, `select attrs::jsonb, '"1"'::jsonb as quoted from sales where attrs @> '{}'`);
    await visit.seesTable('Result', [
      ['attrs', 'quoted'],
      ['{"1": 1.10, "b": 9007199254740993}', '"1"'],
    ]);
    await query(visit, 'selct 1');
    await visit.sees('syntax error at or near "selct" at character 1. Did you mean SELECT?');
    await query(visit, 'select * from slaes');
    await visit.sees('relation "slaes" does not exist at character 15. Did you mean sales?');
    await query(visit, 'explain select 1');
    await visit.sees(/^Planned in/);
    assert.deepEqual(await visit.texts('main pre'), ['Result\nExecutor: rows']);
    await query(visit, 'select * from numbers limit 16', 'Explain');
    await visit.sees(/^16 rows in/);
  },

  async 'suggests queries and names that are valid'(visit) {
    await write('create table logins ("user" text primary key)');
    await write("insert into logins values ('ann')");
    await open(visit, 'tables/logins');
    await visit.follow('Query with SQL');
    await visit.press('Run');
    await visit.seesTable('Result', [['user'], ['ann']]);
    const editor = visit.page.getByLabel('SQL');
    await editor.fill('select * from logins order by us');
    await visit.press('user');
    assert.equal(await editor.inputValue(), 'select * from logins order by "user"');
  },

  async 'follows a publish, a rollback, a truncation and a drop'(visit) {
    await open(visit, 'tables/numbers');
    await visit.seesTable('Rows', numbers(1, 25));
    await cli('table', 'stage', 'numbers');
    await rest('PUT', '/v1/tables/numbers:next/rows/500', { id: 500 });
    await visit.sees('not published yet');
    await cli('table', 'publish', 'numbers');
    await visit.seesTable('Rows', numbers(500, 500));
    await visit.sees('The table was replaced');
    await cli('table', 'rollback', 'numbers');
    await visit.seesTable('Rows', numbers(1, 25));
    await write('truncate numbers');
    await visit.sees('There are no such rows');
    await write('drop table numbers');
    await visit.sees('There is no table numbers');
    assert.deepEqual(await visit.texts('main section'), []);
  },

  async 'follows a table on the pages of a row and of its copies'(visit) {
    await cli('table', 'stage', 'loose');
    await cli('put', 'loose:next', 'a', '{"n":5}');
    await open(visit, 'tables/loose%3Anext');
    await visit.sees('breccia scan loose:next');
    await cli('table', 'publish', 'loose');
    await visit.sees('There is no table loose:next');
    await visit.follow('The live table');
    await visit.follow('a');
    await visit.sees('{"n":5}');
    await cli('table', 'rollback', 'loose');
    await visit.sees('"n":0.0000001000');
    await open(visit, 'tables/loose%3Aprevious');
    await visit.sees('There is no table loose:previous');
  },

  async 'reports the outcomes of backups and drills'(visit) {
    await open(visit, 'backups');
    await visit.press('Back up now');
    await visit.sees('Backup 1 is complete');
    await visit.press('Test a restore');
    await visit.sees(/Restore drill \d+ has passed/);
    const store = path.join(folder, 'backups');
    fs.rmSync(store, { recursive: true });
    fs.writeFileSync(store, 'not a directory');
    await visit.press('Back up now');
    await visit.page.getByRole('status').getByText('Backup 2 failed').waitFor();
  },

  async 'sends the digits of a call as they were typed'(visit) {
    await open(visit, 'services');
    await visit.sees('This node has no services');
    const field = { name: 'ids', type: 'int64', repeated: true, members: [] };
    const methods = [{ service: 'shop.Shop', method: 'Find', fields: [field], read_only: true, streams: false }];
    await visit.page.route('**/v1/services', (route) => route.fulfill({ json: { methods } }));
    await visit.page.route('**/v1/calls?*', (route) => route.fulfill({ json: { calls: [], failed_shards: [] } }));
    await visit.page.route('**/shop.Shop/Find?*', (route) => route.fulfill({ body: route.request().postData() }));
    await open(visit, 'services/shop.Shop/Find');
    await visit.page.getByLabel('ids').fill('[9007199254740993]');
    await visit.press('Call');
    await visit.sees('{"ids":[9007199254740993]}');
  },

  'has sent no request that failed'(visit) {
    assert.deepEqual(visit.errors, []);
  },
};

runSteps(setUp, steps, { timezoneId: ZONE });
