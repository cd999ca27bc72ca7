------------------------------ MODULE recovery ------------------------------
(* The server loses all of its data, so the next client to join is granted the lock. The previous
   holder must stop before a waiter joins again. Each request is answered at once here;
   handover.tla models late messages.
   Rules is the set of rules in force. Without any one of them, TLC finds a violation. *)
EXTENDS Integers, Sequences, TLC

CONSTANTS Processes, Losses, Rules

VARIABLES
  queue,    \* the processes that have an entry on the server, in FIFO order. The first one holds
  process,  \* what each process does, and how it relates to the last data loss:
            \*   "cut"       its connection was closed by the loss, and it has not joined since
            \*   "requeued"  it was waiting, and has joined again
            \*   "new"       it has asked for the lock since, unaware of the loss
  losses    \* how many more times the server may lose its data

Keeps(rule) == rule \in Rules
Alike == Permutations(Processes)
Holds(p) == process[p].does = "hold"
IsThere(p) == \E i \in DOMAIN queue : queue[i] = p
MustAsk(p) == Holds(p) /\ process[p].is = "cut"

Init ==
  /\ queue = <<>> /\ losses = Losses
  /\ process = [p \in Processes |-> [does |-> "rest", is |-> "new"]]

Set(p, does, is) == process' = [process EXCEPT ![p] = [does |-> does, is |-> is]]

(* The server appends a process to the queue. *)
Join(p, is) ==
  /\ queue' = Append(queue, p)
  /\ Set(p, IF queue = <<>> THEN "hold" ELSE "wait", is)
  /\ UNCHANGED losses

(* A process wants the lock. Nothing tells it that the server has lost its data. *)
Come(p) == process[p].does = "rest" /\ Join(p, "new")

(* A process renews, and its entry is there. *)
Ask(p) ==
  /\ IsThere(p)
  /\ Set(p, IF Head(queue) = p THEN "hold" ELSE "wait", process[p].is)
  /\ UNCHANGED <<queue, losses>>

(* A holder renews, and its entry is gone, so its lease is lost. *)
Notice(p) ==
  /\ Holds(p) /\ ~IsThere(p)
  /\ Set(p, IF Keeps("a holder whose entry is gone stops") THEN "rest" ELSE "hold", "new")
  /\ UNCHANGED <<queue, losses>>

(* A waiter renews, and its entry is gone. It joins again after the grace period, by which time
   every holder that asked at once has its answer. *)
JoinAnew(p) ==
  /\ process[p].does = "wait" /\ ~IsThere(p)
  /\ \/ \A q \in Processes : ~MustAsk(q)
     \/ ~Keeps("a waiter whose place is gone pauses")
     \/ ~Keeps("a holder asks at once when its connection ends")
  /\ Join(p, "requeued")

Leave(p) ==
  /\ process[p].does # "rest"
  /\ queue' = SelectSeq(queue, LAMBDA each : each # p)
  /\ Set(p, "rest", process[p].is)
  /\ UNCHANGED losses

(* The server loses all of its data and closes all connections. This does not happen again before
   all holders have asked. *)
Lose ==
  /\ losses > 0 /\ losses' = losses - 1
  /\ \A p \in Processes : ~MustAsk(p)
  /\ queue' = <<>>
  /\ process' = [p \in Processes |-> [process[p] EXCEPT !.is = "cut"]]

Next == Lose \/ \E p \in Processes : Come(p) \/ Ask(p) \/ Notice(p) \/ JoinAnew(p) \/ Leave(p)

-----------------------------------------------------------------------------
(* The only overlap: a new client joins before the previous holder has noticed the loss. *)
OneHolds == \A p, q \in Processes :
  Holds(p) /\ Holds(q) => p = q \/ {process[p].is, process[q].is} = {"new", "cut"}
=============================================================================
