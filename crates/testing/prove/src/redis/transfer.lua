-- Moves up to ARGV[3] from one account to another, and returns the amount moved. Account N is the
-- field ARGV[N] of the hash KEYS[N], or the plain key KEYS[N] if ARGV[N] is empty.
local function add(n, amount)
  if ARGV[n] == '' then return redis.call('INCRBY', KEYS[n], amount) end
  return redis.call('HINCRBY', KEYS[n], ARGV[n], amount)
end

local balance = ARGV[1] == '' and redis.call('GET', KEYS[1]) or redis.call('HGET', KEYS[1], ARGV[1])
local amount = math.min(tonumber(balance), tonumber(ARGV[3]))
if amount > 0 then
  add(1, -amount)
  add(2, amount)
end
return amount
