------------------------------ MODULE recovery ------------------------------
(* The server loses all of its data, so the next acquire is granted immediately. The previous
   holder must stop before a waiter requeues. Replies are instantaneous here; handover.tla models
   delayed messages.

   Rules is the set of rules in force. Without any one of them, TLC finds a violation of a
   property at the end of this file. *)
EXTENDS Integers, Sequences, TLC

CONSTANTS Processes, Losses, Rules

VARIABLES
  queue,   \* the processes with a request on the server, in FIFO order. The first one holds
  process, \* the state of each process, and its relation to the last data loss:
           \* - "disconnected": the loss closed its connection, and it has not requeued
           \* - "requeued": it was waiting, and has requeued
           \* - "new": it started acquiring afterwards, unaware of the loss
  losses   \* how many more times the server may lose its data

Enforces(rule) == rule \in Rules
ProcessSymmetry == Permutations(Processes)
Holds(p) == process[p].state = "holding"
IsQueued(p) == \E i \in DOMAIN queue : queue[i] = p
MustRenew(p) == Holds(p) /\ process[p].sinceLoss = "disconnected"

Init ==
  /\ queue = <<>> /\ losses = Losses
  /\ process = [p \in Processes |-> [state |-> "idle", sinceLoss |-> "new"]]

Set(p, state, sinceLoss) ==
    process' = [process EXCEPT ![p] = [state |-> state, sinceLoss |-> sinceLoss]]

(* The server appends a process to the queue. *)
Enqueue(p, sinceLoss) ==
  /\ queue' = Append(queue, p)
  /\ Set(p, IF queue = <<>> THEN "holding" ELSE "waiting", sinceLoss)
  /\ UNCHANGED losses

(* A new acquisition, by a process that cannot know of the data loss. *)
Acquire(p) == process[p].state = "idle" /\ Enqueue(p, "new")

(* A renewal that finds its request. *)
Renew(p) ==
  /\ IsQueued(p)
  /\ Set(p, IF Head(queue) = p THEN "holding" ELSE "waiting", process[p].sinceLoss)
  /\ UNCHANGED <<queue, losses>>

(* A holder renews and its request is not found, so its lease is lost. *)
DetectLoss(p) ==
  /\ Holds(p) /\ ~IsQueued(p)
  /\ Set(p, IF Enforces("a holder stops if its request is not found") THEN "idle"
      ELSE "holding", "new")
  /\ UNCHANGED <<queue, losses>>

(* A waiter renews and its request is not found. It requeues after the grace period, by which
   time every holder that renewed immediately has its reply. *)
Requeue(p) ==
  /\ process[p].state = "waiting" /\ ~IsQueued(p)
  /\ \/ \A q \in Processes : ~MustRenew(q)
     \/ ~Enforces("a waiter observes the grace period")
     \/ ~Enforces("a holder renews immediately on disconnect")
  /\ Enqueue(p, "requeued")

Release(p) ==
  /\ process[p].state # "idle"
  /\ queue' = SelectSeq(queue, LAMBDA each : each # p)
  /\ Set(p, "idle", process[p].sinceLoss)
  /\ UNCHANGED losses

(* The server loses all of its data and closes all connections. This does not recur until all
   holders have renewed. *)
LoseData ==
  /\ losses > 0 /\ losses' = losses - 1
  /\ \A p \in Processes : ~MustRenew(p)
  /\ queue' = <<>>
  /\ process' = [p \in Processes |-> [process[p] EXCEPT !.sinceLoss = "disconnected"]]

Next == LoseData \/ \E p \in Processes :
    Acquire(p) \/ Renew(p) \/ DetectLoss(p) \/ Requeue(p) \/ Release(p)

-----------------------------------------------------------------------------
(* The only permitted overlap: a new client acquires before the previous holder detects the loss. *)
MutualExclusion == \A p, q \in Processes :
  Holds(p) /\ Holds(q) => p = q \/ {process[p].sinceLoss, process[q].sinceLoss} = {"new",
      "disconnected"}
=============================================================================
