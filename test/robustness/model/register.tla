------------------------------ MODULE register ------------------------------
(* The protocol of src/store: processes share one document, which they update with
   compare-and-swap. A write may be delayed, and its reply may be lost. A reading of the store
   clock may be up to MaxSkew ahead, and that clock may jump forward. As in queue.tla, a lease
   expires only when both the store clock and the clock of the reader agree. Reads are
   consistent here: the code confirms a lagging read before it reports a result without a write.

   Rules is the set of rules in force. Without any one of them, TLC finds a violation of a
   property at the end of this file. *)
EXTENDS Integers, FiniteSets, TLC

CONSTANTS Processes, Ttl, MaxSkew, MaxTime, MaxAttempts, Writes, Rules

VARIABLES
  now,      \* the true time
  jumped,   \* how far the store clock has jumped forward
  document, \* the version, the holder, its TTL, its expiry by the store clock, and the client time
            \* of the writer
  writes,   \* the writes in flight
  process,  \* the state of each process, and the deadline of its lease
  released  \* the requests whose release was acknowledged

NoHolder == <<>>
Enforces(rule) == rule \in Rules
StoredTtl == Ttl + IF Enforces("the stored TTL includes the clock skew") THEN MaxSkew ELSE 0
Max(a, b) == IF a > b THEN a ELSE b
Min(a, b) == IF a < b THEN a ELSE b
Idle == [step |-> "idle", op |-> "nothing", startedAt |-> 0]
Free == [holder |-> NoHolder, ttl |-> 0, expiresAt |-> 0, clientTime |-> 0]

Init ==
  /\ now = 0 /\ jumped = 0
  /\ document = [version |-> 0] @@ Free
  /\ writes = {}
  /\ released = {}
  /\ process = [p \in Processes |-> [phase |-> "out", attempt |-> 0, until |-> 0] @@ Idle]

Set(p, change) == process' = [process EXCEPT ![p] = change @@ process[p]]

Tick ==
  /\ now < MaxTime /\ now' = now + 1
  /\ process' = [p \in Processes |-> [process[p] EXCEPT !.until = IF @ > now' THEN @ ELSE 0]]
  /\ UNCHANGED <<jumped, document, writes, released>>

(* A process starts a command. After an acquire or release timed out, it must release before it
   acquires again. *)
Begin(p) ==
  LET self == process[p] IN
  /\ self.step = "idle"
  /\ \/ /\ self.phase = "out" /\ self.attempt < MaxAttempts
        /\ Set(p, [step |-> "read", op |-> "acquire", phase |-> "in", attempt |-> self.attempt + 1,
            startedAt |-> now])
     \/ /\ self.phase = "in" /\ self.until > now
        /\ Set(p, [step |-> "read", op |-> "renew", startedAt |-> now])
     \/ /\ self.phase \in {"in", "releasing"}
        /\ Set(p, [step |-> "read", op |-> "release", phase |-> "releasing", until |-> 0])
  /\ UNCHANGED <<now, jumped, document, writes, released>>

(* The lease in the document, as judged with these two clock readings. *)
CurrentLease(storeNow, clientNow) ==
  LET remaining == Min(document.ttl, document.ttl - (clientNow - document.clientTime)) IN
  CASE document.expiresAt > storeNow -> document
    [] remaining > 0 /\ Enforces("expiry needs both clocks") ->
        [ttl |-> remaining, expiresAt |-> storeNow + remaining, clientTime |-> -StoredTtl] @@
        document
    [] OTHER -> Free

(* A process reads the document and the store clock, after its own clock. It then either sends a
   write or already has its result. *)
Read(p) ==
  LET self == process[p]
      request == <<p, self.attempt>>
      finish(change) == Set(p, change @@ Idle) /\ UNCHANGED <<writes, released>>
  IN
  /\ self.step = "read"
  /\ jumped' \in IF document.holder = NoHolder THEN {jumped} ELSE {jumped, StoredTtl}
  /\ \E storeNow \in (now + jumped')..(now + jumped' + MaxSkew) :
       LET found == CurrentLease(storeNow, self.startedAt)
           isMine == found.holder = request
           mine == [holder |-> request, ttl |-> StoredTtl, expiresAt |-> storeNow + StoredTtl,
               clientTime |-> Max(self.startedAt, IF isMine THEN found.clientTime ELSE 0)]
           send(value) ==
             /\ writes' = writes \cup {[from |-> p, expectedVersion |-> document.version,
                                        isAwaited |-> TRUE,
                                        value |-> [key \in DOMAIN Free |-> value[key]]]}
             /\ Set(p, [step |-> "write"])
             /\ UNCHANGED released
       IN CASE self.op = "acquire" /\ (isMine \/ found.holder = NoHolder) -> send(mine)
            [] self.op = "acquire" -> finish([phase |-> "out"])
            [] self.op = "renew" /\ isMine /\ ~Enforces("a renewal is written") ->
                finish([until |-> self.startedAt + Ttl])
            [] self.op = "renew" /\ isMine -> send(mine)
            [] self.op = "renew" -> finish([until |-> 0, phase |-> "releasing"])
            [] isMine -> send(Free)
            [] Enforces("a release that finds nothing is written") -> send(found)
            [] OTHER -> /\ Set(p, [phase |-> "out"] @@ Idle)
                        /\ released' = released \cup {request}
                        /\ UNCHANGED writes
  /\ UNCHANGED <<now, document>>

(* A write reaches the store. On a write conflict, its process reads again. *)
CompareAndSet(w) ==
  LET matches == document.version = w.expectedVersion \/
      ~Enforces("a write compares the version") IN
  /\ document' = IF matches THEN [version |-> document.version + 1] @@ w.value ELSE document
  /\ writes' = writes \ {w}
  /\ IF w.isAwaited THEN Set(w.from, [step |-> IF matches THEN "written" ELSE "read"])
      ELSE UNCHANGED process
  /\ UNCHANGED <<now, jumped, released>>

ReceiveReply(p) ==
  LET self == process[p] IN
  /\ self.step = "written"
  /\ IF self.op = "release"
       THEN Set(p, [phase |-> "out"] @@ Idle) /\ released' = released \cup {<<p, self.attempt>>}
       ELSE /\ Set(p, [until |-> (IF Enforces("a lease is timed from the call") THEN self.startedAt
                ELSE now) + Ttl] @@ Idle)
            /\ UNCHANGED released
  /\ UNCHANGED <<now, jumped, document, writes>>

(* A command times out. Its write may still be in flight. *)
TimeOut(p) ==
  LET self == process[p] IN
  /\ self.step \in {"write", "written"}
  /\ writes' = {IF w.from = p THEN [w EXCEPT !.isAwaited = FALSE] ELSE w : w \in writes}
  /\ Set(p, [phase |-> IF self.op = "renew" THEN "in" ELSE "releasing"] @@ Idle)
  /\ UNCHANGED <<now, jumped, document, released>>

Next ==
  \/ Tick
  \/ \E p \in Processes : Begin(p) \/ Read(p) \/ ReceiveReply(p) \/ TimeOut(p)
  \/ \E w \in writes : CompareAndSet(w)

(* A process may retry forever, so TLC needs a bound on the number of writes. *)
ProcessSymmetry == Permutations(Processes)
StateConstraint == document.version <= Writes /\ Cardinality(writes) <= 2

-----------------------------------------------------------------------------
MutualExclusion == \A p, q \in Processes : process[p].until > now /\ process[q].until > now => p = q
(* Until a clock jumps, the stored lease outlasts the deadline of its holder by each of the two
   clocks, so either clock alone is sufficient. *)
NoEarlyExpiry == \A p \in Processes :
  jumped = 0 /\ process[p].until > now /\ document.holder = <<p, process[p].attempt>> =>
    Min(document.expiresAt, document.clientTime + document.ttl) >= process[p].until + MaxSkew
NoResurrection == document.holder \notin released
=============================================================================
