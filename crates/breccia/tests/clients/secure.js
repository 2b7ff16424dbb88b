// ioredis against the three nodes of `security.rs`: by TLS, with the token in T.
'use strict';

const assert = require('assert');
const Redis = require('ioredis');

const node = { host: '10.1.1.2', port: 7379 };
const redisOptions = { tls: { ca: require('fs').readFileSync('ca.pem') }, password: process.env.T };

async function main() {
  const cluster = new Redis.Cluster([node], { redisOptions });
  const plain = new Redis({ ...node, ...redisOptions });
  for (let key = 0; key < 50; key += 1) {
    await cluster.set(`js${key}`, key);
    assert.strictEqual(await plain.get(`js${key}`), String(key));
  }
  console.log('all was answered');
  process.exit(0);
}

main();
