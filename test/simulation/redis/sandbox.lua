-- Runs an unchanged script in simulated time. `script-host.ts` inserts it into `runScript`.
--
-- The script sees a `redis` object that replaces the clock, INFO, key expiry and pub/sub, and passes
-- all other commands to the server. ARGV[1] is a `ScriptCall`, and the reply is a `ScriptOutcome`,
-- both in JSON.

local server = redis
local input = cjson.decode(ARGV[1])
local nowMs = math.floor(input.nowMicros / 1000)
local messages = {}
local hasWritten = false

-- A sorted set of keys, scored by their last millisecond. No key has a real TTL.
local EXPIRIES = 'sandbox:expiries'
-- These count as writes only if they have removed something, as in Redis's replication stream.
local REMOVALS = { DEL = true, HDEL = true, ZREM = true, ZREMRANGEBYSCORE = true }

local expiredKeyCount = 0
for _, key in ipairs(server.call('ZRANGEBYSCORE', EXPIRIES, 0, nowMs - 1)) do
  expiredKeyCount = expiredKeyCount + server.call('DEL', key)
  server.call('ZREM', EXPIRIES, key)
end

local simulated = {}

function simulated.TIME()
  return { tostring(math.floor(nowMs / 1000)), tostring(input.nowMicros % 1000000) }
end

function simulated.INFO(section)
  return input.info[section] or ''
end

function simulated.PUBLISH(channel, text)
  messages[#messages + 1] = { channel, text }
  return 1
end

function simulated.PTTL(key)
  if server.call('EXISTS', key) == 0 then
    return -2
  end
  local expiresAt = server.call('ZSCORE', EXPIRIES, key)
  return expiresAt and expiresAt - nowMs or -1
end

function simulated.PEXPIRE(key, ttlMs)
  assert(ttlMs % 1 == 0, 'value is not an integer or out of range')
  if server.call('EXISTS', key) == 0 then
    return 0
  end
  hasWritten = true
  server.call('ZADD', EXPIRIES, nowMs + ttlMs, key)
  return 1
end

function simulated.PSETEX(key, ttlMs, value)
  assert(ttlMs + 0 > 0, 'invalid expire time')
  local reply = server.call('SET', key, value)
  simulated.PEXPIRE(key, ttlMs)
  return reply
end

function simulated.SET(key, value, condition, unit, ttlMs)
  assert(condition == 'NX' and unit == 'PX', 'only SET NX PX is simulated')
  return server.call('EXISTS', key) == 0 and simulated.PSETEX(key, ttlMs, value)
end

local function intercept(send)
  return function(command, ...)
    if simulated[command] then
      return simulated[command](...)
    end
    local reply = send(command, ...)
    if command == 'HSET' or command == 'ZADD' or (REMOVALS[command] and reply ~= 0) then
      hasWritten = true
    end
    return reply
  end
end

local redis = {
  call = intercept(server.call),
  pcall = intercept(server.pcall),
  sha1hex = server.sha1hex,
}

local function runScript(KEYS, ARGV)
  --[[SCRIPT]]
end

-- Converts a reply as Redis does. `cjson` would round a fencing token to 14 digits.
local function encode(value)
  if type(value) == 'number' then
    return string.format('%d', value)
  elseif type(value) ~= 'table' then
    return value and cjson.encode(value) or 'null'
  end
  local items = {}
  for index, item in ipairs(value) do
    items[index] = encode(item)
  end
  return '[' .. table.concat(items, ',') .. ']'
end

local reply = runScript(input.keys, input.args)
local inspection = hasWritten and input.inspectArgs and runScript(input.keys, input.inspectArgs)[1]
-- A script that carries a check of the server returns the replies as its first element.
if inspection and input.info then
  inspection = inspection[1]
end
-- The head, the order and the requests. Tombstones have their own lifetime.
local keysExpireAt = 2 ^ 53
for index = 1, inspection and 3 or 0 do
  local ttlMs = simulated.PTTL(input.keys[index])
  keysExpireAt = ttlMs < 0 and keysExpireAt or math.min(keysExpireAt, nowMs + ttlMs)
end
return server.status_reply(
  '{"reply":' .. encode(reply) .. ',"messages":' .. encode(messages)
    .. ',"expiredKeyCount":' .. expiredKeyCount .. ',"keysExpireAt":' .. encode(keysExpireAt)
    .. ',"hasWritten":' .. tostring(hasWritten) .. ',"inspection":' .. encode(inspection) .. '}'
)
