------------------------------ MODULE rollcall ------------------------------
(* The removal of crashed waiters. A promoted waiter expires unless it claims the lock. The last
   Claim ticks of a holder's lease are a roll call, in which the server records each poll. If that
   holder expires, the silent waiters are removed with it. The server acts only when it receives a
   command, and may be unreachable for a while.

   A compare-and-swap store has no roll call. It shortens the leases of the silent waiters when a
   holder expires, as the others do after an outage, so crashed waiters may block the lock twice.

   queue.tla covers the clocks, and handover.tla the messages. Here a poll is one step.

   Rules is the set of rules in force. Without any one of them, TLC finds a violation of a
   property at the end of this file. *)
EXTENDS Integers, Sequences

CONSTANTS Count, Claim, Ttl, MaxOutage, Rules

VARIABLES
  hasRollCall, \* the kind of backend, which never changes
  queue,    \* the processes with a request, in FIFO order. The first one holds the lock
  lease,    \* the remaining ticks of the first request
  isHeld,   \* whether the first request has been claimed
  age,      \* for each process: the ticks since the server last recorded a poll
  limit,    \* for each process: the ticks until its shortened lease ends, or None
  silence,  \* for each process: the ticks since its last poll, not counting an outage
  dead,     \* the processes that have crashed
  outage,   \* "before", "during" or "after" the one outage
  outageLength,
  stall,    \* the ticks for which crashed waiters have blocked the lock since the last disruption
  wronged   \* the live waiters that were removed without being promoted
vars == <<hasRollCall, queue, lease, isHeld, age, limit, silence, dead, outage, outageLength, stall, wronged>>

Processes == 1..Count
None == -1
ClaimLease == Claim + 1
Enforces(rule) == rule \in Rules
Min(a, b) == IF a < b THEN a ELSE b
Decrement(n) == IF n > 0 THEN n - 1 ELSE n
Members(requests) == {requests[i] : i \in DOMAIN requests}
Live == Members(queue) \ dead

Init ==
  /\ hasRollCall \in BOOLEAN
  /\ queue = [p \in Processes |-> p] /\ lease = Ttl /\ isHeld = TRUE
  /\ age \in [Processes -> {0, Claim}]
  /\ limit = [p \in Processes |-> None] /\ silence = [p \in Processes |-> 0]
  /\ dead = {} /\ outage = "before" /\ outageLength = 0 /\ stall = 0 /\ wronged = {}

(* Time passes only while each live process keeps its promise to poll within Claim ticks. Live
   waiters also poll when a holder expires. *)
Tick ==
  /\ Live # {}
  /\ IF outage = "during"
       THEN /\ outageLength < MaxOutage /\ outageLength' = outageLength + 1
            /\ UNCHANGED <<silence, stall>>
       ELSE /\ \A p \in Live : silence[p] + 1 < Claim
            /\ lease > 0 \/ ~Enforces("every waiter polls when a holder expires")
            /\ silence' = [p \in Processes |-> IF p \in Live THEN silence[p] + 1 ELSE 0]
            /\ stall' = IF Head(queue) \in dead /\ ~isHeld THEN stall + 1 ELSE stall
            /\ UNCHANGED outageLength
  /\ lease' = Decrement(lease)
  /\ age' = [p \in Processes |-> Min(age[p] + 1, Claim)]
  /\ limit' = [p \in Processes |-> Decrement(limit[p])]
  /\ UNCHANGED <<queue, isHeld, dead, outage, wronged>>

(* A poll, a claim or a renewal. The server first prunes the queue. It also records a poll if the
   waiter's own lease is due for renewal, which can happen at any time. *)
Poll(p, isDue) ==
  LET hasExpired == lease = 0
      waiters == Members(Tail(queue))
      silent == IF hasExpired THEN {q \in waiters : age[q] >= Claim} ELSE {}
      wasReachable == /\ hasRollCall \/ ~Enforces("without a roll call, silent waiters get a second chance")
                      /\ silent # waiters \/ ~Enforces("no waiter is removed if none has answered")
      isPurged == wasReachable /\ Enforces("silent waiters are removed with an expired holder")
      removed == (IF isPurged THEN silent ELSE {}) \cup {q \in waiters : limit[q] = 0}
      remaining == SelectSeq(IF hasExpired THEN Tail(queue) ELSE queue, LAMBDA q : q \notin removed)
      isFirst == remaining # <<>> /\ Head(remaining) = p
      isRecorded == \/ hasRollCall /\ lease' <= Claim /\ Enforces("a poll is recorded during a roll call")
                    \/ isDue \/ limit[p] # None \/ p \in silent
      isShortened(q) == q \in silent /\ limit[q] = None /\ ~wasReachable
  IN
  /\ p \in Live /\ outage # "during"
  /\ queue' = remaining
  /\ lease' = IF isFirst THEN Ttl ELSE IF hasExpired THEN ClaimLease ELSE lease
  /\ isHeld' = (isFirst \/ (isHeld /\ ~hasExpired))
  /\ age' = [q \in Processes |-> IF (q = p /\ isRecorded) \/ isShortened(q) THEN 0 ELSE age[q]]
  /\ limit' = [q \in Processes |->
       IF q = p \/ q \notin Members(remaining) \/ q = Head(remaining) THEN None
       ELSE IF isShortened(q) THEN Claim ELSE limit[q]]
  /\ silence' = [silence EXCEPT ![p] = 0]
  /\ wronged' = wronged \cup (removed \ dead)
  /\ UNCHANGED <<dead, outage, outageLength, stall>>

Release ==
  /\ queue # <<>> /\ isHeld /\ lease > 0 /\ Head(queue) \notin dead /\ outage # "during"
  /\ \A p \in Processes : limit[p] # 0
  /\ queue' = Tail(queue) /\ lease' = ClaimLease /\ isHeld' = FALSE
  /\ UNCHANGED <<age, limit, silence, dead, outage, outageLength, stall, wronged>>

(* Any number of processes crash together, once. *)
Crash ==
  /\ dead = {} /\ isHeld /\ lease > Claim /\ dead' \in SUBSET Members(queue) \ {{}}
  /\ UNCHANGED <<queue, lease, isHeld, age, limit, silence, outage, outageLength, stall, wronged>>

(* The outage covers the whole roll call, if there is one. A waiter that misses a part of a roll
   call has not kept its promise, and may be removed. A second chance counts as a roll call. *)
StartOutage ==
  /\ outage = "before" /\ lease > Claim /\ outage' = "during"
  /\ \A p \in Processes : limit[p] = None
  /\ UNCHANGED <<queue, lease, isHeld, age, limit, silence, dead, outageLength, stall, wronged>>
EndOutage ==
  /\ outage = "during" /\ lease = 0 /\ \A p \in Processes : age[p] = Claim
  /\ outage' = "after" /\ stall' = 0
  /\ UNCHANGED <<queue, lease, isHeld, age, limit, silence, dead, outageLength, wronged>>

Next == /\ \/ Tick \/ Release \/ Crash \/ StartOutage \/ EndOutage
           \/ \E p \in Processes, isDue \in BOOLEAN : Poll(p, isDue)
        /\ UNCHANGED hasRollCall
Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------
LiveWaitersKeepTheirPlace == wronged = {}
OneShortStall == stall <= IF hasRollCall THEN ClaimLease ELSE 2 * ClaimLease
=============================================================================
