// Writes through a library until its input ends, then reads all that was acknowledged.
//
// Takes the library's name, `plain` or `cluster`, the beginning of its keys, and the nodes that it
// knows. Tells of each acknowledged write on a line. `redis_clients.rs` runs it.
'use strict';

const { setTimeout: sleep } = require('timers/promises');

const PAUSE_MS = 50;
// What a program is prepared for while leaders change. Any other error ends this one.
const REPLIES = /^(BUSY|CLUSTERDOWN|MISCONF|TIMEOUT|TRYAGAIN) /;
const KINDS = [
  // ioredis
  'AbortError', 'ClusterAllFailedError', 'MaxRetriesPerRequestError',
  // node-redis
  'ClientClosedError', 'ConnectionTimeoutError', 'DisconnectsClientError',
  'MaxCommandRedirectionsError', 'RootNodesUnavailableError', 'SocketClosedUnexpectedlyError',
  'TimeoutError',
];
// ioredis has no kinds for these.
const MESSAGES = [
  'Connection is closed', 'None of startup nodes is available', 'Too many Cluster redirections',
];
const FAILED = Symbol('failed');

const [library, mode, prefix, ...addresses] = process.argv.slice(2);
const nodes = addresses.map((address) => {
  const [host, port] = address.split(':');
  return { host, port: Number(port) };
});

// Connections tell of their errors by events, too, and end the program if nobody listens.
const ignore = () => {};

function isReply(error) {
  return ['ErrorReply', 'ReplyError', 'SimpleError'].includes(error.constructor.name);
}

function isKnown(error) {
  if (isReply(error)) return REPLIES.test(error.message);
  const isOfSystem = /^E[A-Z]+$/.test(error.code);
  const isOwn = MESSAGES.some((words) => error.message.startsWith(words));
  return isOfSystem || isOwn || KINDS.includes(error.constructor.name);
}

function ioredis() {
  const Redis = require('ioredis');
  const client = mode === 'cluster' ? new Redis.Cluster(nodes) : new Redis(nodes[0]);
  client.on('error', ignore);
  return (command, ...words) => client[command](...words);
}

function nodeRedis() {
  const redis = require('redis');
  const client = mode === 'cluster'
    ? redis.createCluster({ rootNodes: nodes.map((socket) => ({ socket })) })
    : redis.createClient({ socket: nodes[0] });
  const connected = client.on('error', ignore).connect();
  return async (command, ...words) => {
    await connected;
    return client[command](...words);
  };
}

async function main() {
  const send = library === 'ioredis' ? ioredis() : nodeRedis();
  const ask = async (...command) => {
    try {
      return await send(...command);
    } catch (error) {
      if (!isKnown(error)) throw error;
      await sleep(PAUSE_MS);
      return FAILED;
    }
  };
  let hasEnded = false;
  process.stdin.on('end', () => { hasEnded = true; }).resume();
  const acknowledged = [];
  for (let number = 1; !hasEnded; number += 1) {
    if (await ask('set', prefix + number, String(number)) === 'OK') {
      acknowledged.push(number);
      console.log(number);
    }
    await sleep(PAUSE_MS);
  }
  for (const number of acknowledged) {
    let found = FAILED;
    while (found === FAILED) found = await ask('get', prefix + number);
    if (found !== String(number)) throw new Error(`${prefix}${number} is ${found}`);
  }
}

main().then(() => process.exit(0), (error) => {
  console.error(library, mode, error);
  process.exit(1);
});
