------------------------------- MODULE queue -------------------------------
(* A lock on a single server. The server keeps a FIFO queue, and the request at its head holds
   the lock. Each request has a lease, which its process renews. A process may crash, and a
   command or reply may be delayed for longer than a lease.

   One clock may be wrong: the server clock jumps forward and back, or a client clock is years
   behind. A lease therefore expires only when both the server clock and the clock of the calling
   client agree.

   Rules is the set of rules in force. Without any one of them, TLC finds a violation of a
   property at the end of this file. *)
EXTENDS Integers, Sequences, TLC

CONSTANTS Processes, Ttl, Drift, MaxAttempts, Delays, Rules

VARIABLES
  queue,        \* the requests: owner, fencing token, TTL, remaining time by the server clock, and
                \* the age of the client timestamp that is stored with the lease
  fencingToken, \* the latest fencing token
  process,      \* for each process: its state, its call in flight and the age of that call, the
                \* remaining time of its lease, how far its clock is behind, and the age of a
                \* renewal that it has abandoned
  attempts,     \* the number of acquisitions started
  grantHistory, \* the fencing tokens of all holders, in grant order
  delays,       \* how many more ticks may pass while a call or poll is outstanding
  jumps         \* the remaining time that future jumps of the server clock may give every lease:
                \* zero, or years
vars == <<queue, fencingToken, process, attempts, grantHistory, delays, jumps>>

Years == 100
LongAgo == 2 * Years + Ttl + Delays
None == -1
Enforces(rule) == rule \in Rules
Decrement(n) == IF n > 0 THEN n - 1 ELSE 0
Max(a, b) == IF a > b THEN a ELSE b
Min(a, b) == IF a < b THEN a ELSE b

Init ==
  /\ queue = <<>> /\ fencingToken = 0 /\ attempts = 0 /\ grantHistory = <<>> /\ delays = Delays
  /\ \E skew \in {0, Years} :
       /\ jumps = IF skew = 0 THEN {0, Years} ELSE {}
       /\ process = [p \in Processes |-> [state |-> "idle", call |-> "none", age |-> 0,
           fencingToken |-> 0, remaining |-> 0, staleAge |-> None,
                                          skew |-> IF p = CHOOSE q \in Processes :
                                              TRUE THEN skew ELSE 0]]

Set(p, change) == process' = [process EXCEPT ![p] = change @@ @]

IsSettled(proc) == proc.staleAge = None /\ proc.call = "none" /\
    (proc.state = "waiting" => proc.age = 0)

(* One time unit passes on all clocks. A clock that was set back by years never catches up. *)
Tick ==
  /\ delays' = IF \A p \in Processes : IsSettled(process[p]) THEN delays ELSE delays - 1
  /\ delays' >= 0
  /\ queue' = [i \in DOMAIN queue |-> [queue[i] EXCEPT
       !.remaining = IF @ > Ttl THEN @ ELSE Decrement(@),
       !.clientAge = IF @ % Years = Ttl + Delays THEN @ ELSE @ + 1]]
  /\ process' = [p \in Processes |-> [process[p] EXCEPT
       !.remaining = Decrement(@),
       !.age = CASE process[p].call # "none" -> @ + 1 [] process[p].state = "waiting" ->
           1 [] OTHER -> 0,
       !.staleAge = IF @ = None THEN None ELSE @ + 1]]
  /\ UNCHANGED <<fencingToken, attempts, grantHistory, jumps>>

(* A process sends an acquire or a renewal. A holder past its deadline does not renew. A holder
   that gets no reply retries once. *)
Send(p) ==
  LET self == process[p]
      isRetry == self.state = "holding" /\ self.call = "sent" /\ self.age > 0 /\
          self.staleAge = None
  IN
  /\ self.call = "none" \/ isRetry
  /\ \/ self.state = "idle" /\ attempts < MaxAttempts
     \/ self.state = "waiting" /\ self.age > 0
     \/ self.state = "holding" /\ self.remaining > 0
  /\ attempts' = IF self.state = "idle" THEN attempts + 1 ELSE attempts
  /\ Set(p, [state |-> IF self.state = "holding" THEN "holding"
      ELSE "waiting", call |-> "sent", age |-> 0,
             staleAge |-> IF isRetry THEN self.age ELSE self.staleAge])
  /\ UNCHANGED <<queue, fencingToken, grantHistory, delays, jumps>>

Release(p) ==
  /\ process[p].state = "holding"
  /\ Set(p, [state |-> "releasing", call |-> "sent", remaining |-> 0])
  /\ UNCHANGED <<queue, fencingToken, attempts, grantHistory, delays, jumps>>

Crash(p) ==
  /\ process[p].state \in {"waiting", "holding"} /\ process[p].call = "none"
  /\ Set(p, [state |-> "dead", age |-> 0, remaining |-> 0])
  /\ UNCHANGED <<queue, fencingToken, attempts, grantHistory, delays, jumps>>

(* The queue after a command from p. `clientAge` is the age of the client timestamp in the
   command. *)
Apply(found, p, state, clientAge, nextToken) ==
  LET restart(lease, ttl) ==
        LET isStale == clientAge > lease.clientAge /\
            Enforces("a stale command does not rewind the client time") IN
        [lease EXCEPT !.ttl = ttl, !.remaining = ttl, !.clientAge = IF isStale THEN @
            ELSE clientAge]
      checked(lease) ==
        LET byClient == IF Enforces("expiry needs both clocks")
            THEN Max(0, lease.ttl - (lease.clientAge - clientAge)) ELSE 0
            limit == IF Enforces("remaining time is capped at the TTL") THEN lease.ttl
                ELSE 2 * Years
            remaining == Min(limit, IF lease.remaining > 0 THEN lease.remaining ELSE byClient)
        IN CASE remaining = lease.remaining -> lease
             [] lease.remaining > 0 -> restart(lease, remaining)
             [] Enforces("a client clock extends a lease only once") ->
                 [lease EXCEPT !.ttl = remaining, !.remaining = remaining, !.clientAge = LongAgo]
             [] OTHER -> [lease EXCEPT !.remaining = remaining]
      now == [i \in DOMAIN found |-> checked(found[i])]
      alive == IF Enforces("a command first prunes expired requests")
          THEN SelectSeq(now, LAMBDA lease : lease.remaining > 0) ELSE now
      renewed(lease) ==
        IF lease.owner = p /\ (lease.remaining < Ttl \/
            Enforces("a renewal is recorded even if it adds no time")) THEN restart(lease, Ttl)
            ELSE lease
      after == CASE state = "releasing" -> SelectSeq(alive, LAMBDA lease : lease.owner # p)
                 [] \E i \in DOMAIN alive : alive[i].owner = p ->
                     [i \in DOMAIN alive |-> renewed(alive[i])]
                 [] state = "waiting" ->
                     Append(alive, [owner |-> p, fencingToken |-> nextToken, ttl |-> Ttl,
                     remaining |-> Ttl, clientAge |-> clientAge])
                 [] OTHER -> alive
      isGranted == after # <<>> /\ found # <<>> /\
          Head(after).fencingToken # Head(found).fencingToken
  IN IF isGranted THEN <<restart(Head(after), Ttl)>> \o Tail(after) ELSE after

(* The server executes a command. Its clock may jump first, at most once forward and once back.
   Two forward jumps within one lease could cause two holders. *)
Serve(p) ==
  LET self == process[p]
      nextToken == IF Enforces("fencing tokens never reset") \/ queue # <<>> THEN fencingToken + 1
          ELSE 1
  IN
  \E jump \in {None} \cup IF queue = <<>> THEN {} ELSE jumps :
    LET found == [i \in DOMAIN queue |-> [queue[i] EXCEPT !.remaining = IF jump = None THEN @
        ELSE jump]] IN
    /\ jumps' = jumps \ {jump}
    /\ \/ /\ self.call = "sent"
          /\ queue' = Apply(found, p, self.state, self.age + self.skew, nextToken)
          /\ fencingToken' = IF \E i \in DOMAIN queue' :
              queue'[i].fencingToken = nextToken THEN nextToken ELSE fencingToken
          /\ Set(p, CASE self.state = "releasing" -> [state |-> "idle", call |-> "none", age |-> 0]
                      [] queue' # <<>> /\ Head(queue').owner = p ->
                          [call |-> "held", fencingToken |-> Head(queue').fencingToken]
                      [] OTHER -> [call |-> "none"])
       \/ /\ self.staleAge # None
          /\ queue' = Apply(found, p, "holding", self.staleAge + self.skew, nextToken)
          /\ Set(p, [staleAge |-> None])
          /\ UNCHANGED fencingToken
    /\ UNCHANGED <<attempts, grantHistory, delays>>

(* A process receives a grant. Its own clock may overestimate the lease by up to Drift. *)
ReceiveGrant(p) ==
  LET self == process[p]
      age == IF Enforces("a lease is timed from the send") THEN self.age ELSE 0
      margin == IF Enforces("a holder keeps a margin for clock drift") THEN Drift ELSE 0
  IN
  /\ self.call = "held"
  /\ \E drift \in 0..Drift :
       LET remaining == Ttl - margin - age + drift IN
       IF remaining > 0
         THEN /\ Set(p, [state |-> "holding", call |-> "none", age |-> 0, fencingToken |-> 0,
                  remaining |-> Max(remaining, self.remaining)])
              /\ grantHistory' = IF self.state = "waiting"
                  THEN Append(grantHistory, self.fencingToken) ELSE grantHistory
         ELSE Set(p, [call |-> "none", fencingToken |-> 0]) /\ UNCHANGED grantHistory
  /\ UNCHANGED <<queue, fencingToken, attempts, delays, jumps>>

Next == Tick \/ \E p \in Processes : Send(p) \/ Release(p) \/ Crash(p) \/ Serve(p) \/
    ReceiveGrant(p)
(* Fairness: time passes, every command gets a reply, every holder releases or crashes, and every
   waiter polls. *)
Spec == Init /\ [][Next]_vars /\ WF_vars(Tick)
  /\ \A p \in Processes :
       /\ []<>(process[p].call = "none" /\ process[p].staleAge = None)
       /\ []<>(process[p].state # "holding")
       /\ []<>(process[p].state # "waiting" \/ process[p].age = 0)

-----------------------------------------------------------------------------
Holds(p) == process[p].state = "holding" /\
    (process[p].remaining > 0 \/ ~Enforces("a holder checks its deadline"))
MutualExclusion == \A p, q \in Processes : Holds(p) /\ Holds(q) => p = q
FencingTokensIncrease == \A i, j \in DOMAIN grantHistory :
    i < j => grantHistory[i] < grantHistory[j]
NoStarvation == \A p \in Processes : process[p].state = "waiting" ~> process[p].state # "waiting"
=============================================================================
