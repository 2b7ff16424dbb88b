// Writes, reads and queries a row over REST.
async function call(method, path, body) {
  const headers = { 'Content-Type': 'application/json', 'Idempotency-Key': crypto.randomUUID() };
  const response = await fetch(`http://localhost:7400/v1${path}`, { method, headers, body: JSON.stringify(body) });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

const row = `/tables/products/rows/${encodeURIComponent('acme/2')}`;
await call('PUT', row, { name: 'toaster', price: 40 });
console.log(JSON.parse((await call('GET', row)).value).name);
const query = { sql: 'select name from products where price = ?', parameters: [40] };
console.log((await call('POST', '/sql', query)).rows);
