// BullMQ's workload: retries, delays, priorities, events and stored results. run.py describes the
// roles.
import console from 'node:console';
import { appendFileSync, readFileSync } from 'node:fs';
import process from 'node:process';
import { setTimeout as sleep } from 'node:timers/promises';

import { Queue, QueueEvents, Worker } from 'bullmq';
import { Redis } from 'ioredis';

const QUEUE = 'squares';
const connection = new Redis(String(process.env.REDIS_URL), { maxRetriesPerRequest: null });

async function produce() {
  const queue = new Queue(QUEUE, { connection });
  const jobs = Number(process.env.JOBS);
  const spreadMillis = 1000 * Number(process.env.SPREAD_SECONDS);
  const began = Date.now();
  for (let number = 0; number < jobs; number++) {
    const earlyMillis = began + (spreadMillis * number) / jobs - Date.now();
    if (earlyMillis > 0) await sleep(earlyMillis);
    try {
      await queue.add('square', { number }, {
        jobId: `job-${number}`,
        attempts: 4,
        backoff: { type: 'fixed', delay: 1000 },
        delay: number % 50 === 11 ? 1000 : 0,
        priority: number % 10 === 3 ? 1 + (number % 7) : 0,
      });
      appendFileSync('acknowledged', `${number} ${number * number}\n`);
    } catch (error) {
      // The job is not acknowledged, so it may or may not run.
      console.error(error);
    }
  }
  process.exit();
}

/** @param {import('bullmq').Job<{ number: number }>} job */
async function square(job) {
  const { number } = job.data;
  if (number % 50 === 7 && job.attemptsMade === 0) throw new Error('planned failure');
  appendFileSync('done', `${number} ${number * number}\n`);
  return number * number;
}

function work() {
  new Worker(QUEUE, square, { connection, concurrency: 8 }).on('error', console.error);
  new QueueEvents(QUEUE, { connection, lastEventId: '0' })
    .on('error', console.error)
    .on('completed', ({ jobId }) => appendFileSync('events', `${jobId}\n`));
}

async function check() {
  const queue = new Queue(QUEUE, { connection });
  for (const line of readFileSync('acknowledged', 'utf8').trim().split('\n')) {
    const [number, expected] = line.split(' ');
    let job = await queue.getJob(`job-${number}`);
    while (job && !job.finishedOn) {
      await sleep(100);
      job = await queue.getJob(`job-${number}`);
    }
    if (job?.returnvalue !== Number(expected)) {
      throw new Error(`job ${number} has the stored result ${job?.returnvalue}, not ${expected}`);
    }
  }
  // The stream of events is trimmed, so a slow reader may miss some, but not all.
  if (!readFileSync('events', 'utf8')) throw new Error('no event was delivered');
  process.exit();
}

/** @type {Record<string, () => unknown>} */
const roles = { produce, work, check };
await roles[process.argv[2]]();
