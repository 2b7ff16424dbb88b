// Checks of the libraries for Node.js. checks.py describes how they run.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createRequire } from 'node:module';
import process from 'node:process';
import { setTimeout } from 'node:timers/promises';
import { URL } from 'node:url';

import KeyvRedis from '@keyv/redis';
import Bull from 'bull';
import { Redis } from 'ioredis';
import Keyv from 'keyv';
import * as Resque from 'node-resque';
import { BasicClientSideCache, createClient } from 'redis';

// Redlock has no type declarations, which an import would need.
const Redlock = createRequire(import.meta.url)('redlock');

const url = String(process.env.REDIS_URL);
const otherUrl = String(process.env.OTHER_REDIS_URL);
const address = { host: new URL(url).hostname, port: Number(new URL(url).port) };

async function bull() {
  const queue = new Bull('squares', url);
  assert.deepEqual(await queue.getWorkers(), []);
  new Bull('squares', otherUrl).process(async (job) => job.data.number ** 2);
  const job = await queue.add({ number: 7 });
  assert.equal(await job.finished(), 49);
  assert.equal((await queue.getWorkers()).length, 1);
}

async function resque() {
  const jobs = { square: { perform: async (/** @type {number} */ number) => number ** 2 } };
  const queue = new Resque.Queue({ connection: address }, jobs);
  await queue.connect();
  await queue.enqueue('squares', 'square', [7]);
  const worker = new Resque.Worker({ connection: address, queues: ['squares'] }, jobs);
  await worker.connect();
  const [[, , result]] = await Promise.all([once(worker, 'success'), worker.start()]);
  assert.equal(result, 49);
  assert.equal(await queue.length('squares'), 0);
}

async function redlock() {
  const [holder, rival] = [url, otherUrl].map(
    (node) => new Redlock([new Redis(node)], { retryCount: 0 }).on('clientError', assert.ifError),
  );
  const resources = ['lock:from', 'lock:to'];
  const lock = await holder.lock(resources, 60_000);
  for (const resource of resources) {
    await assert.rejects(rival.lock(resource, 60_000), { name: 'LockError' });
  }
  await lock.unlock();
  await rival.lock(resources, 60_000);
}

async function keyv() {
  const cache = new Keyv(new KeyvRedis(url));
  /** @type {import('keyv').KeyvEntry<string | number>[]} */
  const entries = [{ key: 'color', value: 'red' }, { key: 'size', value: 42 }];
  await cache.setMany(entries);
  assert.deepEqual(await cache.getMany(['color', 'size']), ['red', 42]);
}

async function nodeRedisCache() {
  const cache = new BasicClientSideCache();
  const reader = await createClient({ url, RESP: 3, clientSideCache: cache }).connect();
  const writer = await createClient({ url: otherUrl }).connect();
  await writer.set('tracked', 'old');
  // A late invalidation for the write above can evict the first cached reply.
  await until('the value was not cached', async () => {
    assert.equal(await reader.get('tracked'), 'old');
    return cache.stats().hitCount > 0;
  });
  await writer.set('tracked', 'new');
  await until('the value was not invalidated', async () => (await reader.get('tracked')) === 'new');
}

/**
 * @param {string} failure
 * @param {() => Promise<boolean>} condition
 */
async function until(failure, condition) {
  const deadline = Date.now() + 5000;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, failure);
    await setTimeout(50);
  }
}

async function sentinelFailover() {
  const client = new Redis({ sentinels: [address], name: 'mymaster' });
  assert.equal(await client.incr('failover'), 1);
  assert.equal(client.stream.remotePort, address.port);
  const closed = new Promise((resolve) => client.once('close', resolve));
  process.kill(Number(process.env.NODE_PID), 'SIGKILL');
  await closed;
  assert.equal(await client.incr('failover'), 2);
}

/** @type {Record<string, () => Promise<void>>} */
const checks = {
  bull,
  resque,
  redlock,
  keyv,
  'node-redis-cache': nodeRedisCache,
  'sentinel-failover': sentinelFailover,
};
await checks[process.argv[2]]();
process.exit();
