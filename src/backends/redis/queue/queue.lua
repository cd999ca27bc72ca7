-- Executes a batch of commands on the FIFO queue of one lock, atomically. `contract.ts` defines the
-- commands, and `queue/lock-table.ts` is the reference implementation that explains the rules.
--
-- KEYS (built by `keys.ts`; they share one hash tag):
--   1  head        string      The state of the queue, and its request if there is only one. An
--                              uncontended command therefore costs one read and one write.
--   2  order       sorted set  Owner tokens, scored by fencing token. The holders come first.
--   3  requests    hash        Owner token to encoded request (see `encodeRequest`).
--   4  tombstones  sorted set  Owner tokens that may no longer acquire, scored by expiry time.
--
-- ARGV (built by `batch.ts`):
--   1    The client's wall clock.
--   2..  Two strings for each command: its owner token (empty if it has none), and its op and
--        arguments, one on each line.
--
-- Returns one reply per command (decoded by `backend-kit/reply-decoder.ts`). For a single command, a
-- fast path may return a bare integer instead: the fencing token of a lease with the requested TTL,
-- or the 1 of a release.
--
-- The head has two layouts, and both start with the byte FORMAT. The compact one is a `struct`:
--   FORMAT, COMPACT, lastToken
-- If the lock is held, it was granted at the time `lastToken`, and these fields follow:
--   expiresAt, ttl, clientRenewedAt, ownerToken, the unparsed `acquire` command
--
-- The general layout is a sequence of MessagePack values. It starts with a header:
--   FORMAT, lastToken, keepTokenUntil, tombstonesUntil, capacity (nil or absent if empty)
-- What follows depends on the length of the queue:
--   one request       the encoded request
--   several requests  nil, requestCount, holderCount, heldWeight, savedAt, minExpiry, keepUntil
--
-- Times and durations are in microseconds, unless a name ends in Ms. `x + 0` parses a string, and
-- is faster than `tonumber`.
--
-- Commands take O(log n) time in the length of the queue. Only `inspect` and a sweep take O(n). A
-- sweep is due when a request may have expired: on a busy lock, about once per claim timeout.
--
-- Every key has a TTL. A name is forgotten a minute after its last release or `retainMs`, or a day
-- or two after a lease that was not released: an hour with `shortRetention`. Until then, fencing
-- tokens increase even if the server's clock steps back.

local call = redis.call
local serverTime = call('TIME')
local now = serverTime[1] * 1000000 + serverTime[2]

local FORMAT = 1
-- Marks the compact layout. No MessagePack value starts with this byte.
local COMPACT = 0xc1
-- The `struct` formats of a compact head, and the length of a free one.
local FREE_HEAD = '<BBd'
local HELD_HEAD = '<BBddddI4c0'
local FREE_HEAD_LENGTH = 10
-- How long keys outlive a lease that is not released. A forward step of the server's clock that is
-- shorter than this cannot delete a live queue.
local LEASE_RETENTION = 24 * 60 * 60 * 1000000
-- The same for a request with `shortRetention`, and how its `ownerJson` starts. No metadata can
-- contain that text, because its quotes are escaped.
local SHORT_RETENTION = 60 * 60 * 1000000
local SHORT_RETENTION_FLAG = '{"shortRetention":true'
-- How long keys outlive the last time at which they are needed.
local IDLE_RETENTION = 60 * 1000000
-- Must equal `CLAIM_LEASE_FACTOR` in `contract.ts`.
local CLAIM_LEASE_FACTOR = 1.125

----------------------------------------------------------------------------------------------------
-- Fast paths
--
-- They serve a call with one command: on an uncontended lock, or in the handover of an exclusive one.
-- They also serve an early claim: a release, followed by a renewal for the waiter that it promotes.
-- In any other case, they fall through before their first write.
--
-- Redis creates a script's functions anew on every call. This section returns before the functions
-- of the general path are defined, so do not add functions or constant tables to it.
----------------------------------------------------------------------------------------------------

local claimerToken = ARGV[4]
local claimTtl = claimerToken and not ARGV[6] and ARGV[3] == 'release'
  and string.match(ARGV[5], '^renew\n(%d+)')

if claimTtl or not claimerToken then
  local ownerToken, command, headKey = ARGV[2], ARGV[3], KEYS[1]
  local head = call('GET', headKey)
  local _, lastToken, expiresAt, heldTtl, clientRenewedAt, holderToken, acquireOffset
  if not head then
    lastToken = 0
  elseif string.byte(head, 2) == COMPACT and string.byte(head) == FORMAT then
    _, _, lastToken, expiresAt, heldTtl, clientRenewedAt, holderToken, acquireOffset =
      struct.unpack(#head > FREE_HEAD_LENGTH and HELD_HEAD or FREE_HEAD, head)
  end

  -- Uncontended: acquires, renews or releases a lock whose head is compact.
  --
  -- `lastToken` is nil for any other head. It is ahead of the clock after a backward step, and then
  -- the next token is not the time, and the key must live longer.
  if lastToken and lastToken < now and not claimTtl then
    local isHolder = holderToken == ownerToken and expiresAt > now
    if isHolder and command == 'release' then
      -- The TTL is IDLE_RETENTION, in milliseconds.
      call('PSETEX', headKey, '60000', string.sub(head, 1, FREE_HEAD_LENGTH))
      return 1
    end

    local op, ttl = string.match(command, '^(%a+)\n(%d+)')
    ttl = ttl and ttl + 0
    local acquire
    if op == 'acquire' and not holderToken then
      lastToken, clientRenewedAt, acquire = now, 0, command
    elseif op == 'renew' and isHolder and ttl >= heldTtl then
      acquire = string.sub(head, acquireOffset)
    end
    if acquire and ttl < LEASE_RETENTION then
      clientRenewedAt = math.max(ARGV[1] + 0, clientRenewedAt)
      -- Twice LEASE_RETENTION covers any `ttl`, and a constant saves formatting a number.
      local keyTtlMs = '172800000'
      if string.find(acquire, SHORT_RETENTION_FLAG, 1, true) then
        keyTtlMs = math.ceil((ttl + SHORT_RETENTION + IDLE_RETENTION) / 1000)
      end
      call('PSETEX', headKey, keyTtlMs, struct.pack(
        HELD_HEAD, FORMAT, COMPACT, lastToken,
        now + ttl, ttl, clientRenewedAt, #ownerToken, ownerToken
      ) .. acquire)
      return lastToken
    end
  end

  -- Handover: joins the queue, releases to an exclusive waiter, or claims the lock. No request may
  -- have expired. Each case writes what its handler in the general path would.
  if head and not lastToken and string.byte(head) == FORMAT then
    local orderKey, requestsKey = KEYS[2], KEYS[3]
    local _, lastToken, keepTokenUntil, tombstonesUntil, capacity, inlineToken,
      requestCount, holderCount, heldWeight, savedAt, minExpiry, keepUntil = cmsgpack.unpack(head)
    local front = not inlineToken and holderCount == 1 and heldWeight == capacity
      and savedAt <= now and now < minExpiry
      and call('ZCARD', orderKey) == requestCount and call('HLEN', requestsKey) == requestCount
      and call('ZRANGE', orderKey, '0', '1')
    local isHolder = front and front[1] == ownerToken
    local isRelease = isHolder and command == 'release'
    -- A release promotes the first waiter. The other commands need the holder.
    local subject = front and front[isRelease and 2 or 1]
    if subject then
      -- The fields of `encodeRequest`.
      local _, expiresAt, ttl, clientRenewedAt, fencingToken, weight, queuedAt, grantedAt, isRetained,
        ownerJson, waiterTtl, claimTimeout = cmsgpack.unpack(call('HGET', requestsKey, subject))
      local remaining = math.min(expiresAt - now, ttl)
      local renewalTtl = isHolder and string.match(command, '^renew\n(%d+)')
      local reply

      if isRelease and weight == capacity and (not claimTtl or claimerToken == subject) then
        call('ZREM', orderKey, ownerToken)
        call('HDEL', requestsKey, ownerToken)
        requestCount, grantedAt, reply = requestCount - 1, now, 1
        ttl = claimTimeout and math.ceil(claimTimeout * CLAIM_LEASE_FACTOR) or waiterTtl
        if claimTtl then
          -- The general path stores the promotion first, and a renewal never shortens its lease.
          minExpiry = math.min(minExpiry, now + ttl)
          ttl, claimTimeout = math.max(claimTtl + 0, ttl), nil
          reply = { 1, { 'held', fencingToken, ttl } }
        else
          local message = string.format('%.0f %s', fencingToken, headKey)
          redis.pcall('PUBLISH', cjson.decode(ownerJson).inbox, message)
        end
      elseif renewalTtl and renewalTtl + 0 >= ttl then
        ttl, claimTimeout, reply = renewalTtl + 0, nil, fencingToken
      elseif not isRelease then
        local newWeight, newCapacity, newOwnerJson, newWaiterTtl, newClaimTimeout =
          string.match(command, '^acquire\n%d+\n(%d+)\n(%d+)\n(.*)\n([1-9]%d*)\n([1-9]%d*)$')
        fencingToken = math.max(lastToken + 1, now)
        if newWeight and newCapacity + 0 == capacity
          and (tombstonesUntil <= now or not call('ZSCORE', KEYS[4], ownerToken))
          and call('ZADD', orderKey, 'NX', fencingToken, ownerToken) == 1
        then
          subject, weight, ownerJson = ownerToken, newWeight + 0, newOwnerJson
          waiterTtl, claimTimeout = newWaiterTtl + 0, newClaimTimeout + 0
          ttl, clientRenewedAt, queuedAt, grantedAt, isRetained = waiterTtl, 0, now, nil, false
          -- See `statusReply`.
          local retryAfter = (requestCount == 1 or remaining <= claimTimeout) and remaining or ttl
          reply = { { 'waiting', fencingToken, ttl, requestCount, retryAfter, lastToken } }
          lastToken, requestCount = fencingToken, requestCount + 1
        end
      end

      if reply then
        expiresAt = now + ttl
        call('HSET', requestsKey, subject, cmsgpack.pack(
          subject, expiresAt, ttl, math.max(ARGV[1] + 0, clientRenewedAt), fencingToken, weight,
          queuedAt, grantedAt, isRetained, ownerJson, waiterTtl, claimTimeout
        ))
        -- See `getRetention` and `saveQueue`. The other keys already outlive the earlier `keepUntil`.
        local isShort = string.find(ownerJson, SHORT_RETENTION_FLAG, 1, true)
        local newKeepUntil =
          math.max(keepUntil, expiresAt + (isShort and SHORT_RETENTION or LEASE_RETENTION))
        local neededUntil = math.max(newKeepUntil, lastToken, keepTokenUntil, tombstonesUntil)
        local keyTtlMs = math.ceil((neededUntil - now + IDLE_RETENTION) / 1000)
        if newKeepUntil > keepUntil then
          call('PEXPIRE', orderKey, keyTtlMs)
          call('PEXPIRE', requestsKey, keyTtlMs)
        end
        call('PSETEX', headKey, keyTtlMs, cmsgpack.pack(
          FORMAT, lastToken, keepTokenUntil, tombstonesUntil, capacity, nil, requestCount, 1, capacity,
          now, math.min(expiresAt, minExpiry), newKeepUntil
        ))
        return reply
      end
    end
  end
end

----------------------------------------------------------------------------------------------------
-- General path: storage
----------------------------------------------------------------------------------------------------

-- Must equal `TOMBSTONE_TTL_MS` in `contract.ts`.
local TOMBSTONE_TTL = 5 * 60 * 1000000
-- The number of values in the head before the inline request or the counters.
local HEADER_LENGTH = 5
-- With more holders, `minExpiry` stands in for their earliest expiry. That lower bound starts
-- needless roll calls, in which each poll is a write, so a scan is cheaper for a few holders.
local MAX_HOLDERS_SCANNED = 100
-- Outside a roll call, no holder expires before the first waiter's next poll, so a sample will do.
local HOLDERS_SAMPLED = 10
-- Marks the additional tombstone that records a force release.
local FORCE_RELEASED_PREFIX = 'force-released:'
-- How the owner token of a retained request starts.
local RETAINED_PREFIX = 'retained:'

local clientNow = ARGV[1] + 0
local headKey = KEYS[1]
local orderKey = KEYS[2]
local requestsKey = KEYS[3]
local tombstonesKey = KEYS[4]

-- The state of the queue. `loadQueue` resets it before each command.
local lastToken       -- The most recent fencing token.
local keepTokenUntil  -- The head must not expire before this time. See `removeRequest`.
local tombstonesUntil -- No tombstone is valid after this time.
local capacity
local requestCount    -- Holders and waiters.
local holderCount
local heldWeight      -- The total weight of the holders.
local savedAt         -- The server's time at the last write. Detects a backward clock step.
local minExpiry       -- No request expires before this time.
local keepUntil       -- No request needs the keys after this time. See `getRetention`.
local inlineRequest   -- The only request, if it is stored in the head and not in the other keys.
local hasShrunk       -- Whether a request was removed, which may have needed the keys the longest.

-- The time until the earliest holder expires, or nil if unknown. It is kept between the commands of
-- a batch until a holder changes, so that a client's waiters scan the holders only once.
local holderExpiry

local function encodeRequest(request)
  return cmsgpack.pack(
    request.ownerToken,
    request.expiresAt,       -- By the server's clock.
    request.ttl,             -- The length of the current lease.
    request.clientRenewedAt, -- The start of the current lease, by the clients' clocks.
    request.fencingToken,
    request.weight,
    request.queuedAt,
    request.grantedAt,       -- nil for a waiter.
    request.isRetained,      -- Released, but still blocking other requests.
    request.ownerJson,       -- { shortRetention, metadata, inbox }. The inbox is a pub/sub channel.
    request.waiterTtl,
    request.claimTimeout     -- nil once the owner has been told that it holds the lock.
  )
end

-- The inverse of `encodeRequest`. Skips the first `offset` values.
local function decodeRequest(encoded, offset)
  local values = { cmsgpack.unpack(encoded) }
  return {
    ownerToken = values[offset + 1],
    expiresAt = values[offset + 2],
    ttl = values[offset + 3],
    clientRenewedAt = values[offset + 4],
    fencingToken = values[offset + 5],
    weight = values[offset + 6],
    queuedAt = values[offset + 7],
    grantedAt = values[offset + 8],
    isRetained = values[offset + 9],
    ownerJson = values[offset + 10],
    waiterTtl = values[offset + 11],
    claimTimeout = values[offset + 12],
  }
end

-- Returns the op of a command, and the list of its arguments.
local function parseCommand(command)
  local lines = {}
  local start = 1
  repeat
    local stop = string.find(command, '\n', start, true)
    lines[#lines + 1] = string.sub(command, start, stop and stop - 1)
    start = stop and stop + 1
  until not start
  return table.remove(lines, 1), lines
end

-- Converts a compact head to the general layout.
local function expandHead(head)
  if #head <= FREE_HEAD_LENGTH then
    local _, _, token = struct.unpack(FREE_HEAD, head)
    return cmsgpack.pack(FORMAT, token, 0, 0)
  end
  local _, _, token, expiresAt, ttl, clientRenewedAt, ownerToken, acquireOffset =
    struct.unpack(HELD_HEAD, head)
  local _, args = parseCommand(string.sub(head, acquireOffset))
  return cmsgpack.pack(FORMAT, token, 0, 0, args[3] + 0) .. encodeRequest({
    ownerToken = ownerToken,
    expiresAt = expiresAt,
    ttl = ttl,
    clientRenewedAt = clientRenewedAt,
    fencingToken = token,
    weight = args[2] + 0,
    queuedAt = token,
    grantedAt = token,
    isRetained = false,
    ownerJson = args[4],
  })
end

local function resetCounts()
  requestCount = 0
  holderCount = 0
  heldWeight = 0
end

-- Returns how long the keys must outlive this request, unless it is released.
local function getRetention(request)
  if request.isRetained then
    return 0
  end
  if string.find(request.ownerJson, SHORT_RETENTION_FLAG, 1, true) then
    return SHORT_RETENTION
  end
  return LEASE_RETENTION
end

local function loadQueue()
  lastToken = 0
  keepTokenUntil = 0
  tombstonesUntil = 0
  capacity = 0
  savedAt = 0
  minExpiry = 0
  keepUntil = 0
  inlineRequest = nil
  hasShrunk = false
  resetCounts()

  local head = call('GET', headKey)
  if not head then
    return
  end
  -- MessagePack encodes a small integer as one byte, so this works for any future layout.
  local format = string.byte(head)
  if format ~= FORMAT then
    error({ err = 'HOLDFASTVERSION ' .. format .. ' ' .. FORMAT })
  end
  if string.byte(head, 2) == COMPACT then
    head = expandHead(head)
  end

  local inlineToken
  format, lastToken, keepTokenUntil, tombstonesUntil, capacity, inlineToken = cmsgpack.unpack(head)
  if inlineToken then
    inlineRequest = decodeRequest(head, HEADER_LENGTH)
    requestCount = 1
    holderCount = 1
    heldWeight = inlineRequest.weight
    savedAt = inlineRequest.expiresAt - inlineRequest.ttl
    minExpiry = inlineRequest.expiresAt
    keepUntil = inlineRequest.expiresAt + getRetention(inlineRequest)
  elseif capacity then
    -- The counters follow the header and a nil.
    requestCount, holderCount, heldWeight, savedAt, minExpiry, keepUntil =
      select(HEADER_LENGTH + 2, cmsgpack.unpack(head))
    if call('ZCARD', orderKey) ~= requestCount or call('HLEN', requestsKey) ~= requestCount then
      -- `maxmemory` eviction removes single keys, and part of this queue is missing. Discard the
      -- rest. The owners detect the loss at their next renewal.
      call('DEL', orderKey, requestsKey)
      resetCounts()
    end
  else
    capacity = 0
  end
end

-- If all requests are retained, returns when the last one ends. No later command may come, so their
-- keys would otherwise stay as long as those of a crashed holder. Starts with the newest request,
-- which is the least likely to be retained.
local function getEndOfRetentions()
  if inlineRequest then
    return inlineRequest.isRetained and inlineRequest.expiresAt
  end
  local endsAt = 0
  for position = requestCount - 1, 0, -1 do
    local ownerToken = call('ZRANGE', orderKey, position, position)[1]
    if string.sub(ownerToken, 1, #RETAINED_PREFIX) ~= RETAINED_PREFIX then
      return nil
    end
    endsAt = math.max(endsAt, decodeRequest(call('HGET', requestsKey, ownerToken), 0).expiresAt)
  end
  return endsAt
end

local function saveQueue()
  local hasRequests = requestCount > 0
  if hasShrunk and hasRequests and holderCount == requestCount then
    keepUntil = getEndOfRetentions() or keepUntil
  end
  local keepRequestsUntil = hasRequests and keepUntil or 0
  local neededUntil = math.max(now, lastToken, keepTokenUntil, tombstonesUntil, keepRequestsUntil)
  local keyTtlMs = math.ceil((neededUntil - now + IDLE_RETENTION) / 1000)

  local storedCapacity = hasRequests and capacity or nil
  local head = cmsgpack.pack(FORMAT, lastToken, keepTokenUntil, tombstonesUntil, storedCapacity)
  if inlineRequest then
    head = head .. encodeRequest(inlineRequest)
  elseif hasRequests then
    head = head .. cmsgpack.pack(
      nil, -- No inline request.
      requestCount,
      holderCount,
      heldWeight,
      now, -- savedAt
      minExpiry,
      keepUntil
    )
    call('PEXPIRE', orderKey, keyTtlMs)
    call('PEXPIRE', requestsKey, keyTtlMs)
  elseif keepTokenUntil <= now and tombstonesUntil <= now then
    head = struct.pack(FREE_HEAD, FORMAT, COMPACT, lastToken)
  end
  call('PSETEX', headKey, keyTtlMs, head)
end

-- Returns the request with this owner token, or nil.
local function findRequest(ownerToken)
  if inlineRequest then
    return inlineRequest.ownerToken == ownerToken and inlineRequest or nil
  end
  local encoded = requestCount > 0 and call('HGET', requestsKey, ownerToken)
  return encoded and decodeRequest(encoded, 0) or nil
end

-- Returns the request at a zero-based position in the queue.
local function getRequestAt(position)
  return inlineRequest or findRequest(call('ZRANGE', orderKey, position, position)[1])
end

-- Stores a new or changed request. An inline request is written later, by `saveQueue`.
local function storeRequest(request)
  if request.grantedAt then
    holderExpiry = nil
  end
  minExpiry = math.min(minExpiry, request.expiresAt)
  keepUntil = math.max(keepUntil, request.expiresAt + getRetention(request))
  if not inlineRequest then
    call('HSET', requestsKey, request.ownerToken, encodeRequest(request))
  end
end

-- Adds a request. The first is stored inline, and the second moves both to the other keys.
local function insertRequest(request)
  requestCount = requestCount + 1
  if requestCount == 1 then
    inlineRequest = request
    minExpiry = request.expiresAt
    storeRequest(request)
    return
  end
  local previousInline = inlineRequest
  inlineRequest = nil
  if previousInline then
    -- These keys may be left over from a queue whose head was evicted under `maxmemory`.
    call('DEL', orderKey, requestsKey)
  end
  for _, added in ipairs({ request, previousInline }) do
    call('ZADD', orderKey, added.fencingToken, added.ownerToken)
    storeRequest(added)
  end
end

-- `isInvoluntary` means that the request expired or was force-released. Its owner may then still
-- write, so the last fencing token is kept: the next one must be greater even if the server's clock
-- steps back.
local function removeRequest(request, isInvoluntary)
  if inlineRequest then
    inlineRequest = nil
  else
    call('ZREM', orderKey, request.ownerToken)
    call('HDEL', requestsKey, request.ownerToken)
  end
  requestCount = requestCount - 1
  -- A retention is short, and looking for the last one costs O(n) if all requests are retained.
  hasShrunk = hasShrunk or not request.isRetained
  if request.grantedAt then
    holderExpiry = nil
    holderCount = holderCount - 1
    heldWeight = heldWeight - request.weight
    if isInvoluntary and not request.isRetained then
      local endedAt = math.min(now, request.expiresAt)
      keepTokenUntil = math.max(keepTokenUntil, endedAt + getRetention(request))
    end
  end
end

-- Rejects any `acquire` with one of these owner tokens that is still in flight.
local function addTombstones(ownerTokens)
  call('ZREMRANGEBYSCORE', tombstonesKey, '-inf', now)
  tombstonesUntil = now + TOMBSTONE_TTL
  for _, ownerToken in ipairs(ownerTokens) do
    call('ZADD', tombstonesKey, tombstonesUntil, ownerToken)
  end
  call('PEXPIRE', tombstonesKey, (TOMBSTONE_TTL + IDLE_RETENTION) / 1000)
end

local function hasTombstone(ownerToken)
  return tombstonesUntil > now and (call('ZSCORE', tombstonesKey, ownerToken) or 0) + 0 > now
end

----------------------------------------------------------------------------------------------------
-- General path: leases
----------------------------------------------------------------------------------------------------

local function getRemainingByClientClock(request)
  return math.min(request.ttl - clientNow + request.clientRenewedAt, request.ttl)
end

-- Returns the time until a request expires, unless it is renewed.
--
-- A lease expires only when the server's clock and the calling client's clock agree, so a forward
-- step of the server's clock cannot end it early. The cap at `ttl` handles a backward step.
local function getRemaining(request)
  local byServerClock = math.min(request.expiresAt - now, request.ttl)
  if byServerClock > 0 or request.isRetained then
    return byServerClock
  end
  return math.max(byServerClock, getRemainingByClientClock(request))
end

local function startLease(request, ttl)
  request.expiresAt = now + ttl
  request.ttl = ttl
  -- Commands can arrive out of order, so a delayed one must not move this time back.
  request.clientRenewedAt = math.max(clientNow, request.clientRenewedAt)
end

-- Publishes a `request-changed` event to the owner of a request. Errors are ignored: the Redis user
-- may lack channel permissions, in which case the owner polls.
local function notifyOwner(request)
  if not request.isRetained then
    local message = string.format('%.0f %s', request.fencingToken, headKey)
    redis.pcall('PUBLISH', cjson.decode(request.ownerJson).inbox, message)
  end
end

local function grantLock(request, ttl)
  request.grantedAt = request.grantedAt or now
  startLease(request, ttl)
  holderCount = holderCount + 1
  heldWeight = heldWeight + request.weight
end

-- Grants the lock to waiters in FIFO order, for as long as they fit the capacity. The waiter with
-- `nextOwnerToken` learns of its grant from the next reply, and an event would cost it a renewal.
local function promoteWaiters(nextOwnerToken)
  while holderCount < requestCount and heldWeight < capacity do
    local waiter = getRequestAt(holderCount)
    if heldWeight + waiter.weight > capacity then
      return
    end
    local claimTimeout = waiter.claimTimeout
    grantLock(waiter, claimTimeout and math.ceil(claimTimeout * CLAIM_LEASE_FACTOR) or waiter.waiterTtl)
    storeRequest(waiter)
    if waiter.ownerToken ~= nextOwnerToken then
      notifyOwner(waiter)
    end
  end
end

-- Follows the removal of a request. A holder stays without an owner if `retainFor` is positive.
local function retainOrPromote(request, retainFor, nextOwnerToken)
  if not (request.grantedAt and retainFor and retainFor > 0) then
    return promoteWaiters(nextOwnerToken)
  end
  -- No client has this owner token, so the request can no longer be renewed or released.
  request.ownerToken = RETAINED_PREFIX .. string.format('%.0f', request.fencingToken)
  request.isRetained = true
  request.claimTimeout = nil
  grantLock(request, retainFor)
  insertRequest(request)
  -- The first waiter sleeps until the holder's previous expiry, which may now be too late.
  if holderCount < requestCount then
    notifyOwner(getRequestAt(holderCount))
  end
end

local function getLeaseAge(request)
  return now - (request.expiresAt - request.ttl)
end

local function isSilentWaiter(request)
  return not request.grantedAt and getLeaseAge(request) >= (request.claimTimeout or math.huge)
end

-- Returns the longer of `rollCall`, which may be nil, and the roll call of this expired holder.
local function extendRollCall(rollCall, holder)
  local length = holder.isRetained and getLeaseAge(holder) or now - holder.grantedAt
  return math.max(rollCall or length, length)
end

local function hasMissedRollCall(request, rollCall)
  return rollCall and isSilentWaiter(request) and request.claimTimeout <= rollCall
end

-- Removes expired requests and the waiters that have missed a roll call, and promotes waiters.
-- Returns whether the queue must be saved. See `findSilentWaiters` in `roll-call.ts`.
local function sweepExpired(isTry)
  if requestCount == 0 or (now < minExpiry and now >= savedAt) then
    return false
  end

  local requests = inlineRequest and { encodeRequest(inlineRequest) } or call('HVALS', requestsKey)
  -- The length of the roll call, or nil if no holder has expired.
  local rollCall
  local wasReachable = isTry
  for index, encoded in ipairs(requests) do
    local request = decodeRequest(encoded, 0)
    requests[index] = request
    if not request.grantedAt then
      wasReachable = wasReachable or (request.claimTimeout and not isSilentWaiter(request))
    elseif getRemaining(request) <= 0 then
      rollCall = extendRollCall(rollCall, request)
    end
  end

  local survivors = {}
  local passedOver = {}
  for _, request in ipairs(requests) do
    local isDead = wasReachable and hasMissedRollCall(request, rollCall)
    if isDead or getRemaining(request) <= 0 then
      removeRequest(request, true)
      passedOver[#passedOver + 1] = request.claimTimeout and request.ownerToken
    else
      survivors[#survivors + 1] = request
    end
  end
  if #passedOver > 0 then
    -- This fails while a cluster migrates the slot. A live owner then only rejoins later.
    pcall(addTombstones, passedOver)
  end

  minExpiry = math.huge
  for _, request in ipairs(survivors) do
    local remaining = getRemaining(request)
    local isExpiredOnServer = request.expiresAt <= now
    if rollCall and isSilentWaiter(request) then
      remaining = math.min(remaining, request.claimTimeout)
    end
    if remaining ~= request.expiresAt - now then
      startLease(request, remaining)
      -- A client's clock may extend a lease only once. Otherwise a client whose clock has stopped
      -- would keep a crashed holder alive indefinitely.
      if isExpiredOnServer then
        request.clientRenewedAt = 0
      end
      if inlineRequest then
        inlineRequest = request
      end
      storeRequest(request)
    end
    minExpiry = math.min(minExpiry, request.expiresAt)
  end
  promoteWaiters()
  return true
end

----------------------------------------------------------------------------------------------------
-- General path: replies
----------------------------------------------------------------------------------------------------

-- Returns the time until the earliest of the first `limit` holders expires, or a lower bound.
local function getTimeToHolderExpiry(limit)
  if holderCount > MAX_HOLDERS_SCANNED then
    return minExpiry - now
  end
  local shortest = math.huge
  for _, ownerToken in ipairs(call('ZRANGE', orderKey, 0, math.min(holderCount, limit) - 1)) do
    shortest = math.min(shortest, getRemaining(findRequest(ownerToken)))
  end
  return shortest
end

-- Returns the time until the earliest holder expires, if that is within the claim timeout of this
-- waiter. Otherwise there is no roll call, and the result is nil.
local function getRollCallRemaining(waiter)
  local claimTimeout = waiter.claimTimeout
  if not claimTimeout or minExpiry - now > claimTimeout then
    return nil
  end
  holderExpiry = holderExpiry or getTimeToHolderExpiry(holderCount)
  return holderExpiry <= claimTimeout and holderExpiry or nil
end

local function getMetadata(request)
  return cjson.decode(request.ownerJson).metadata or ''
end

local function statusReply(request, predecessor)
  local remaining = getRemaining(request)
  if request.grantedAt then
    return { 'held', request.fencingToken, remaining }
  end
  local ahead = call('ZRANK', orderKey, request.ownerToken)
  -- The first waiter polls when a holder expires. It may be dead, so in a roll call the others do too.
  local retryAfter = getRollCallRemaining(request)
    or ahead == holderCount and getTimeToHolderExpiry(HOLDERS_SAMPLED)
    or remaining
  return { 'waiting', request.fencingToken, remaining, ahead, retryAfter, predecessor }
end

local function rejectedReply(reason)
  local firstHolder = getRequestAt(0)
  return { 'rejected', reason, getRemaining(firstHolder), capacity, getMetadata(firstHolder) }
end

local function notFoundReply(ownerToken, isPassedOver)
  local isForceReleased = tombstonesUntil > now
    and call('ZSCORE', tombstonesKey, FORCE_RELEASED_PREFIX .. ownerToken)
  return { 'not-found', isForceReleased and 1 or 0, isPassedOver and 1 or 0 }
end

----------------------------------------------------------------------------------------------------
-- General path: commands
--
-- Each handler takes the arguments and the owner token of its command, and the owner token of the
-- next command in the batch. It returns the reply and whether the queue must be saved.
--
-- A repeated command saves even if it changes nothing. Since Redis 7.2, WAIT covers only the writes
-- of its own connection, so it would confirm a retry whose first attempt no replica has received.
----------------------------------------------------------------------------------------------------

local handlers = {}

function handlers.acquire(args, ownerToken)
  local ttl = args[1] + 0
  local weight = args[2] + 0
  local requestedCapacity = args[3] + 0
  local ownerJson = args[4]
  local waiterTtl = args[5] + 0 -- 0 for a non-blocking request.
  local claimTimeout = args[6] ~= '0' and args[6] + 0 or nil

  local existing = findRequest(ownerToken)
  if existing then
    return statusReply(existing), true
  end
  if hasTombstone(ownerToken) then
    return notFoundReply(ownerToken), false
  end
  if requestCount > 0 and capacity ~= requestedCapacity then
    return rejectedReply('capacity-mismatch'), false
  end
  local isGrantable = holderCount == requestCount and heldWeight + weight <= requestedCapacity
  if not isGrantable and waiterTtl == 0 then
    return rejectedReply('busy'), false
  end

  local predecessor = lastToken
  lastToken = math.max(lastToken + 1, now)
  capacity = requestedCapacity
  local request = {
    ownerToken = ownerToken,
    clientRenewedAt = 0,
    fencingToken = lastToken,
    weight = weight,
    queuedAt = now,
    isRetained = false,
    ownerJson = ownerJson,
    waiterTtl = waiterTtl,
  }
  if isGrantable then
    grantLock(request, ttl)
  else
    request.claimTimeout = claimTimeout
    startLease(request, waiterTtl)
  end
  insertRequest(request)
  return statusReply(request, predecessor), true
end

function handlers.renew(args, ownerToken)
  local ttl = args[1] + 0

  local request = findRequest(ownerToken)
  if not request then
    return notFoundReply(ownerToken, hasTombstone(ownerToken)), false
  end
  if request.grantedAt then
    request.claimTimeout = nil
    -- Renewals can arrive out of order, so never shorten a lease, by either clock.
    startLease(request, math.max(ttl, getRemaining(request), getRemainingByClientClock(request)))
  elseif getRemaining(request) < request.waiterTtl * 0.75 or getRollCallRemaining(request) then
    startLease(request, request.waiterTtl)
  else
    -- The waiter is only polling, and has most of its TTL left. Skip the write.
    return statusReply(request), false
  end
  storeRequest(request)
  return statusReply(request), true
end

function handlers.release(args, ownerToken, nextOwnerToken)
  -- Absent from a plain release, which needs neither a tombstone nor the replicas.
  local retainFor = args[1] and args[1] + 0
  local needsTombstone = args[2] ~= nil

  if needsTombstone then
    addTombstones({ ownerToken })
  end
  local request = findRequest(ownerToken)
  if not request then
    -- A name that has never had a request needs no write: its token may be made up.
    return 0, needsTombstone or (retainFor ~= nil and lastToken > 0)
  end
  removeRequest(request, false)
  retainOrPromote(request, retainFor, nextOwnerToken)
  return 1, true
end

function handlers.forceRelease(args)
  local fencingToken = args[1]
  local retainFor = args[2] and args[2] + 0

  local request = inlineRequest
  if not request and requestCount > 0 then
    request = findRequest(call('ZRANGEBYSCORE', orderKey, fencingToken, fencingToken)[1] or '')
  end
  if not request or request.fencingToken ~= fencingToken + 0 then
    return 0, false
  end
  if not request.isRetained then
    addTombstones({ request.ownerToken, FORCE_RELEASED_PREFIX .. request.ownerToken })
  end
  removeRequest(request, true)
  notifyOwner(request)
  retainOrPromote(request, retainFor)
  return 1, true
end

-- Reports the queue as a try would find it, but does not sweep. Monitoring must not remove
-- the requests of waiters that are temporarily unable to reach the server.
function handlers.inspect(args, holderToken)
  local maxWaiters = args[1] and args[1] + 0 or math.huge

  local mayHaveExpired = now >= minExpiry or now < savedAt
  local lastPosition = -1
  if not mayHaveExpired and maxWaiters < requestCount then
    lastPosition = holderCount + maxWaiters - 1
  end
  local ownerTokens
  if holderToken ~= '' then
    ownerTokens = { findRequest(holderToken) and holderToken }
  elseif inlineRequest then
    ownerTokens = { inlineRequest.ownerToken }
  else
    ownerTokens = call('ZRANGE', orderKey, 0, lastPosition)
  end

  local snapshots = {}
  local liveCount = 0
  local liveHolderCount = 0
  local liveWeight = 0
  -- As in `sweepExpired`. The holders come first, so it is complete before the first waiter.
  local rollCall
  for _, ownerToken in ipairs(ownerTokens) do
    local request = findRequest(ownerToken)
    local remaining = getRemaining(request)
    if remaining <= 0 and request.grantedAt then
      rollCall = extendRollCall(rollCall, request)
    elseif remaining > 0 and not hasMissedRollCall(request, rollCall) then
      liveCount = liveCount + 1
      liveWeight = liveWeight + request.weight
      local heldFor = -1
      if liveWeight <= capacity then
        liveHolderCount = liveCount
        heldFor = math.max(now - (request.grantedAt or now), 0)
      end
      if liveCount <= liveHolderCount + maxWaiters then
        local age = math.max(now - request.queuedAt, 0)
        snapshots[liveCount] = {
          request.fencingToken,
          request.weight,
          age,
          heldFor,
          remaining,
          request.isRetained and 1 or 0,
          getMetadata(request),
        }
      end
    end
  end
  local totalCount = (mayHaveExpired or holderToken ~= '') and liveCount or requestCount
  return { capacity, liveHolderCount, snapshots, totalCount, now }, false
end

-- Whether a command other than a plain `inspect` was answered without a write.
local hasUnwrittenResult = false

-- An error does not roll back earlier writes, and `loadQueue` discards a half-written queue with
-- its holders. Any access to the tombstones can fail, because their key is missing while a cluster
-- migrates the slot. So a swept queue is saved immediately, and a handler must access the
-- tombstones before it changes the queue.
local function executeCommand(ownerToken, command, nextOwnerToken)
  local op, args = parseCommand(command)
  loadQueue()
  if op ~= 'inspect' and sweepExpired(op == 'acquire' and args[5] == '0') then
    saveQueue()
  end
  local reply, mustSave = handlers[op](args, ownerToken, nextOwnerToken)
  if mustSave then
    saveQueue()
  elseif op ~= 'inspect' or args[2] then -- The second argument means `linearizable`.
    hasUnwrittenResult = true
  end
  return reply
end

local replies = {}
for index = 2, #ARGV, 2 do
  local isOk, result = pcall(executeCommand, ARGV[index], ARGV[index + 1], ARGV[index + 2])
  if isOk then
    replies[#replies + 1] = result
  else
    local message = type(result) == 'table' and result.err or tostring(result)
    -- A replica, or a server that is out of memory, rejects the first write, so nothing has been
    -- applied. Fail the whole batch: a later command might succeed, and would then be applied twice
    -- when the client retries.
    if string.find(message, 'READONLY') or string.find(message, 'OOM') then
      error(result, 0)
    end
    replies[#replies + 1] = { 'error', message }
  end
end

-- A replica may lag, so it must not answer with a final "no". It rejects even the deletion of a key
-- that never exists, which changes nothing on a primary.
if hasUnwrittenResult then
  local result = redis.pcall('DEL', KEYS[1] .. ':none')
  if type(result) == 'table' and string.find(result.err, 'READONLY') then
    -- Redis 6 cannot raise a table, but every version sends it as an error reply.
    return result
  end
end
return replies
