-- Returns the balances in the hash KEYS[1], and those in the remaining keys.
return {redis.call('HVALS', KEYS[1]), redis.call('MGET', unpack(KEYS, 2))}
