------------------------------ MODULE segments ------------------------------
(* How the processes of a `file:` store agree on one log. They append lines to the newest file,
   called a segment. When it is full, one process seals it, and any process may create the next
   one. Each step is one system call, and a process may be paused indefinitely before any step.

   Rules is the set of rules in force. Without any one of them, TLC finds a violation of a
   property at the end of this file. *)
EXTENDS Integers, Sequences, TLC

CONSTANTS Processes, Segments, Holders, Rules

VARIABLES
  file,         \* all files, including unlinked ones: the segment number, whether it is linked,
                \* whether it is sealed, and the lock state in its lines
  process,      \* for each process: its next step, its open file, a segment number, and the
                \* fencing token with which it holds the lock
  grantHistory  \* all fencing tokens that were granted, in order
vars == <<file, process, grantHistory>>

Enforces(rule) == rule \in Rules
ProcessSymmetry == Permutations(Processes)
NoHolder == "nobody"
Linked == {i \in DOMAIN file : file[i].isLinked}
Newest == IF Linked = {} THEN 0 ELSE CHOOSE n \in {file[i].number : i \in Linked} :
    \A i \in Linked : file[i].number <= n

Init ==
  /\ file = <<>> /\ grantHistory = <<>>
  /\ process = [p \in Processes |-> [next |-> "list", openFile |-> 0, number |-> 0,
      fencingToken |-> 0]]

Step(p, step, change) == process[p].next = step /\ process' = [process EXCEPT ![p] = change @@ @]

List(p) ==
  /\ Step(p, "list", IF Newest = 0 THEN [next |-> "create", number |-> 1, openFile |-> 0]
      ELSE [next |-> "open", number |-> Newest, openFile |-> 0])
  /\ UNCHANGED <<file, grantHistory>>

Open(p) ==
  LET found == {i \in Linked : file[i].number = process[p].number}
      next == IF Enforces("an opened segment must still be the newest") THEN "check" ELSE "use"
  IN
  /\ Step(p, "open", IF found = {} THEN [next |-> "list"]
      ELSE [next |-> next, openFile |-> CHOOSE i \in found : TRUE])
  /\ UNCHANGED <<file, grantHistory>>

Check(p) == Step(p, "check", [next |-> IF Newest = process[p].number THEN "use" ELSE "list"]) /\
    UNCHANGED <<file, grantHistory>>

Opened(p) == file[process[p].openFile]

Acquire(p) ==
  LET fencingToken == Opened(p).lastToken + 1 IN
  /\ Step(p, "use", [fencingToken |-> fencingToken])
  /\ process[p].fencingToken = 0 /\ Opened(p).holder = NoHolder
  /\ ~Opened(p).isSealed \/ ~Enforces("a line after the seal is ignored")
  /\ grantHistory' = Append(grantHistory, fencingToken)
  /\ file' = IF Opened(p).isSealed THEN file
      ELSE [file EXCEPT ![process[p].openFile] = [lastToken |-> fencingToken, holder |-> p] @@ @]

Release(p) ==
  /\ Step(p, "use", [fencingToken |-> 0])
  /\ process[p].fencingToken > 0 /\ ~Opened(p).isSealed
  /\ file' = [file EXCEPT ![process[p].openFile].holder = NoHolder]
  /\ UNCHANGED grantHistory

(* The segment is full, or another process has sealed it. *)
Seal(p) ==
  /\ Step(p, "use", [next |-> "create", number |-> process[p].number + 1])
  /\ file' = [file EXCEPT ![process[p].openFile].isSealed = Enforces("a segment ends with a seal")]
  /\ UNCHANGED grantHistory

(* The next segment starts with a snapshot of the previous one. *)
Create(p) ==
  LET self == process[p]
      before == IF self.openFile = 0 THEN [lastToken |-> 0, holder |-> NoHolder]
          ELSE [lastToken |-> Opened(p).lastToken, holder |-> Opened(p).holder]
      exists == \E i \in Linked : file[i].number = self.number
      others == [i \in DOMAIN file |-> [file[i] EXCEPT !.isLinked = @ /\
          file[i].number # self.number]]
      created == [number |-> self.number, isLinked |-> TRUE, isSealed |-> FALSE] @@
        IF Enforces("a new segment appears atomically") THEN before
            ELSE [lastToken |-> 0, holder |-> NoHolder]
  IN
  /\ Step(p, "create", [next |-> "remove"])
  /\ file' = IF exists /\ Enforces("a new segment never overwrites another") THEN file
      ELSE Append(others, created)
  /\ UNCHANGED grantHistory

Remove(p) ==
  /\ Step(p, "remove", [next |-> "list"])
  /\ file' = [i \in DOMAIN file |-> [file[i] EXCEPT !.isLinked = @ /\
      file[i].number >= process[p].number]]
  /\ UNCHANGED grantHistory

Next == \E p \in Processes : List(p) \/ Open(p) \/ Check(p) \/ Acquire(p) \/ Release(p) \/
    Seal(p) \/ Create(p) \/ Remove(p)
Spec == Init /\ [][Next]_vars

(* Bounds the numbers of segments and holders that TLC explores. *)
StateConstraint == Newest <= Segments /\ Len(file) <= Segments + 1 /\ Len(grantHistory) <= Holders

-----------------------------------------------------------------------------
MutualExclusion == \A p, q \in Processes :
    process[p].fencingToken > 0 /\ process[q].fencingToken > 0 => p = q
FencingTokensIncrease == \A i, j \in DOMAIN grantHistory :
    i < j => grantHistory[i] < grantHistory[j]
=============================================================================
