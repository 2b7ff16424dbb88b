// Prints the names, types and values that node-postgres gets. Arguments: a URL, and queries.

import pg from 'pg';

const [connectionString, ...queries] = process.argv.slice(2);
const pool = new pg.Pool({ connectionString });

async function show(query) {
  const { fields, rows, command, rowCount } = await pool.query({ ...query, rowMode: 'array' });
  console.log(query.text, command, rowCount);
  for (const field of fields) console.log(field.name, field.dataTypeID, field.dataTypeSize, field.dataTypeModifier);
  for (const row of rows) console.log(JSON.stringify(row));
}

for (const text of queries) await show({ text });
for (const key of ['a', 'b', 'none']) {
  await show({ name: 'lookup', text: 'select * from orders where _key = $1', values: [key] });
}
await show({
  text: 'select _key from orders where amount = any($1) and price < $2 and due < $3 order by 1 limit $4',
  values: [[3, 7], 100.5, new Date(2030, 0, 1), 5],
});
await show({ text: 'select missing from orders' }).catch((error) => console.log(error.code, error.position));

await show({ text: 'create table stock (id int primary key, n int check (n < 5), tags text[], details jsonb)' });
for (const id of [1, 2, 1, 1]) {
  await show({
    name: 'upsert',
    text: 'insert into stock values ($1, $2, $3, $4) on conflict (id) do update set n = stock.n + $2 returning *',
    values: [id, 2, ['a b', null], { id }],
  }).catch((error) => console.log(error.code, error.table, error.constraint));
}
await show({ text: 'delete from stock where n < $1', values: [3] });
await show({ text: 'select * from stock' });
await pool.end();
