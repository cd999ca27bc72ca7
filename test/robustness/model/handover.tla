------------------------------ MODULE handover ------------------------------
(* The handover of a lock when any message can be lost, delayed or duplicated. The request at the
   head of the queue holds the lock. On promotion, the server sends an event to its owner, which
   then polls: only a reply makes a process a holder.

   queue.tla shows that a holder stops before its request expires. Here both happen in one step,
   so the model has no clock.

   Rules is the set of rules in force. Without any one of them, TLC finds a violation of a
   property at the end of this file. *)
EXTENDS Integers, Sequences, TLC

CONSTANTS Processes, MaxAttempts, Faults, Rules

VARIABLES
  queue,      \* the owner tokens of the requests, in FIFO order
  messages,   \* the messages in flight: <<kind, owner token>>
  process,    \* the state of each process, and the number of its attempt
  tombstones, \* the released owner tokens, kept for as long as an acquire can be delayed
  attempts,   \* the number of attempts started
  faults      \* the number of faults that may still occur
vars == <<queue, messages, process, tombstones, attempts, faults>>

Enforces(rule) == rule \in Rules
(* The owner token of an attempt: its process and its number. *)
OwnerToken(p) == <<p, IF Enforces("each attempt has a new owner token") THEN process[p].attempt
    ELSE 1>>
Owns(p, token) == token = OwnerToken(p)
IsAlive(token) == LET p == token[1] IN Owns(p, token) /\ process[p].state \in {"waiting", "holding"}
SetState(p, newState) == process' = [process EXCEPT ![p].state = newState]
Without(token) == SelectSeq(queue, LAMBDA each : each # token)
GrantEvent(before, after) == IF after # <<>> /\ (before = <<>> \/ Head(before) # Head(after))
    THEN {<<"event", Head(after)>>} ELSE {}
Fault == faults > 0 /\ faults' = faults - 1

Init ==
  /\ queue = <<>> /\ messages = {} /\ tombstones = {} /\ attempts = 0 /\ faults = Faults
  /\ process = [p \in Processes |-> [state |-> "idle", attempt |-> 1]]

(* Starts an attempt. Replies to earlier attempts carry another owner token and have no effect,
   so they are discarded. *)
Acquire(p) ==
  /\ process[p].state = "idle" /\ attempts < MaxAttempts
  /\ attempts' = attempts + 1
  /\ process' = [process EXCEPT ![p] = [state |-> "waiting", attempt |-> attempts']]
  /\ messages' = {<<"acquire", OwnerToken(p)'>>} \cup
       {message \in messages : message[1] \in {"acquire", "release"} \/ message[2][1] # p \/
           message[2] = OwnerToken(p)'}
  /\ UNCHANGED <<queue, tombstones, faults>>

(* A waiter with no message in flight retries its acquire, which is idempotent. *)
Poll(p) ==
  /\ process[p].state = "waiting" /\ Enforces("a waiter polls without an event")
  /\ \A message \in messages : message[2] # OwnerToken(p)
  /\ messages' = messages \cup {<<"acquire", OwnerToken(p)>>}
  /\ UNCHANGED <<queue, process, tombstones, attempts, faults>>

Release(p) ==
  /\ process[p].state = "holding"
  /\ SetState(p, "idle")
  /\ messages' = messages \cup {<<"release", OwnerToken(p)>>}
  /\ UNCHANGED <<queue, tombstones, attempts, faults>>

(* Delivers a message. A duplicated message stays in flight. *)
Deliver(message) ==
  LET token == message[2]
      p == token[1]
      isQueued == \E i \in DOMAIN queue : queue[i] = token
      target == IF Enforces("a release removes only its own request") \/ queue = <<>> THEN token
          ELSE Head(queue)
      isTombstoned == token \in tombstones /\ Enforces("a release leaves a tombstone")
      after == CASE message[1] = "acquire" /\ ~isQueued /\ ~isTombstoned -> Append(queue, token)
                 [] message[1] = "release" -> Without(target)
                 [] OTHER -> queue
      replies == CASE message[1] = "acquire" /\ after # <<>> /\ Head(after) = token ->
                     {<<"held", token>>}
                   [] message[1] = "release" -> GrantEvent(queue, after)
                   [] message[1] = "event" /\ Owns(p, token) /\ process[p].state = "waiting" ->
                       {<<"acquire", token>>}
                   [] OTHER -> {}
      grants == \/ message[1] = "held" /\
                    (process[p].state = "waiting" \/
                    ~Enforces("a reply after the release is ignored"))
                \/ message[1] = "event" /\ process[p].state = "waiting" /\
                    ~Enforces("an event is not a grant")
  IN
  /\ message \in messages
  /\ queue' = after
  /\ tombstones' = IF message[1] = "release" THEN tombstones \cup {token} ELSE tombstones
  /\ IF grants /\ Owns(p, token) THEN SetState(p, "holding") ELSE UNCHANGED process
  /\ \/ messages' = (messages \ {message}) \cup replies /\ UNCHANGED faults
     \/ messages' = messages \cup replies /\ Fault
  /\ UNCHANGED attempts

Drop(message) == Fault /\ message \in messages /\ messages' = messages \ {message} /\
    UNCHANGED <<queue, process, tombstones, attempts>>

(* A request expires. Its owner has already stopped, and ignores replies that are still in
   flight. *)
Expire(token) ==
  /\ IsAlive(token) \/ Enforces("an orphaned request expires")
  /\ queue' = Without(token)
  /\ messages' = (messages \ {<<"held", token>>}) \cup GrantEvent(queue, queue')
  /\ IF IsAlive(token) THEN Fault ELSE UNCHANGED faults
  /\ IF IsAlive(token) /\ process[token[1]].state = "holding" THEN SetState(token[1], "idle")
      ELSE UNCHANGED process
  /\ UNCHANGED <<tombstones, attempts>>

Next ==
  \/ \E p \in Processes : Acquire(p) \/ Poll(p) \/ Release(p)
  \/ \E message \in messages : Deliver(message) \/ Drop(message)
  \/ \E i \in DOMAIN queue : Expire(queue[i])
(* Weak fairness: a process that can make progress eventually does. *)
Spec == Init /\ [][Next]_vars
  /\ \A p \in Processes :
       /\ WF_vars(Poll(p) \/ Release(p) \/ \E message \in messages :
           message[2][1] = p /\ Deliver(message))
       /\ WF_vars(\E i \in DOMAIN queue : queue[i][1] = p /\ ~IsAlive(queue[i]) /\ Expire(queue[i]))

-----------------------------------------------------------------------------
Holds(p) == process[p].state = "holding"
MutualExclusion == \A p, q \in Processes : Holds(p) /\ Holds(q) => p = q
NoResurrection == \A i \in DOMAIN queue : queue[i] \notin tombstones
NoStarvation == \A p \in Processes : process[p].state = "waiting" ~> process[p].state # "waiting"
=============================================================================
