------------------------------ MODULE register ------------------------------
(* How src/backends/cas locks: processes share one document. Each reads it, and writes it if nobody has written it since.             *)
(* A write may arrive late, and its answer may be lost. A process may read the store's clock ahead of the time by up to Differ, and that   *)
(* clock may jump ahead. As in queue.tla, a lease ends only when it is over by two clocks: that of the store, and that of the reader.      *)
(* Rules is the set of rules that the processes keep. With all of them, all invariants hold. Without any one of them, TLC finds a way      *)
(* in which an invariant breaks. check.mjs runs all of these.                                                                              *)
EXTENDS Integers, FiniteSets, TLC

CONSTANTS Processes, Ttl, Differ, End, Tries, Writes, Rules

VARIABLES
  now,       \* the time
  jumped,    \* how far the store's clock has jumped ahead
  document,  \* the version, the holder, how long its lease is, when that ends by the store's clock, and what the writer's clock showed
  writes,    \* the writes that are on their way
  process,   \* what each process does, and until when it believes that it holds
  left       \* the entries whose release was answered

Nobody == <<>>
Keeps(rule) == rule \in Rules
Length == Ttl + IF Keeps("a lease lasts longer than its holder thinks") THEN Differ ELSE 0
Max(a, b) == IF a > b THEN a ELSE b
Min(a, b) == IF a < b THEN a ELSE b
Rest == [at |-> "rest", does |-> "nothing", began |-> 0]
Free == [holder |-> Nobody, ttl |-> 0, ends |-> 0, asked |-> 0]

Init ==
  /\ now = 0 /\ jumped = 0
  /\ document = [version |-> 0] @@ Free
  /\ writes = {}
  /\ left = {}
  /\ process = [p \in Processes |-> [phase |-> "out", try |-> 0, until |-> 0] @@ Rest]

Set(p, change) == process' = [process EXCEPT ![p] = change @@ process[p]]

Tick ==
  /\ now < End /\ now' = now + 1
  /\ process' = [p \in Processes |-> [process[p] EXCEPT !.until = IF @ > now' THEN @ ELSE 0]]
  /\ UNCHANGED <<jumped, document, writes, left>>

(* A process calls a command. After a lock or a release without an answer, it must release before it locks again. *)
Begin(p) ==
  LET me == process[p] IN
  /\ me.at = "rest"
  /\ \/ /\ me.phase = "out" /\ me.try < Tries
        /\ Set(p, [at |-> "read", does |-> "lock", phase |-> "in", try |-> me.try + 1, began |-> now])
     \/ /\ me.phase = "in" /\ me.until > now
        /\ Set(p, [at |-> "read", does |-> "renew", began |-> now])
     \/ /\ me.phase \in {"in", "leaving"}
        /\ Set(p, [at |-> "read", does |-> "release", phase |-> "leaving", until |-> 0])
  /\ UNCHANGED <<now, jumped, document, writes, left>>

(* The lease in the document, for a process that reads these clocks. *)
Found(store, own) ==
  LET rest == Min(document.ttl, document.ttl - (own - document.asked)) IN
  CASE document.ends > store -> document
    [] rest > 0 /\ Keeps("a lease ends when two clocks say so") -> [ttl |-> rest, ends |-> store + rest, asked |-> -Length] @@ document
    [] OTHER -> Free

(* A process reads the document and the store's clock, after its own clock. It sends the write that follows, or knows the answer already.  *)
Read(p) ==
  LET me == process[p]
      entry == <<p, me.try>>
      end(change) == Set(p, change @@ Rest) /\ UNCHANGED <<writes, left>>
  IN
  /\ me.at = "read"
  /\ jumped' \in IF document.holder = Nobody THEN {jumped} ELSE {jumped, Length}
  /\ \E store \in (now + jumped')..(now + jumped' + Differ) :
       LET found == Found(store, me.began)
           isMine == found.holder = entry
           mine == [holder |-> entry, ttl |-> Length, ends |-> store + Length, asked |-> Max(me.began, IF isMine THEN found.asked ELSE 0)]
           send(text) ==
             /\ writes' = writes \cup {[from |-> p, replaces |-> document.version, heard |-> TRUE,
                                        text |-> [key \in DOMAIN Free |-> text[key]]]}
             /\ Set(p, [at |-> "write"])
             /\ UNCHANGED left
       IN CASE me.does = "lock" /\ (isMine \/ found.holder = Nobody) -> send(mine)
            [] me.does = "lock" -> end([phase |-> "out"])
            [] me.does = "renew" /\ isMine /\ ~Keeps("a renewal is written") -> end([until |-> me.began + Ttl])
            [] me.does = "renew" /\ isMine -> send(mine)
            [] me.does = "renew" -> end([until |-> 0, phase |-> "leaving"])
            [] isMine -> send(Free)
            [] Keeps("a release that finds nothing is written") -> send(found)
            [] OTHER -> /\ Set(p, [phase |-> "out"] @@ Rest)
                        /\ left' = left \cup {entry}
                        /\ UNCHANGED writes
  /\ UNCHANGED <<now, document>>

(* A write reaches the store. If it is refused, its process begins again. *)
Arrive(w) ==
  LET isNext == document.version = w.replaces \/ ~Keeps("a write needs the version that was read") IN
  /\ document' = IF isNext THEN [version |-> document.version + 1] @@ w.text ELSE document
  /\ writes' = writes \ {w}
  /\ IF w.heard THEN Set(w.from, [at |-> IF isNext THEN "won" ELSE "read"]) ELSE UNCHANGED process
  /\ UNCHANGED <<now, jumped, left>>

Answer(p) ==
  LET me == process[p] IN
  /\ me.at = "won"
  /\ IF me.does = "release"
       THEN Set(p, [phase |-> "out"] @@ Rest) /\ left' = left \cup {<<p, me.try>>}
       ELSE /\ Set(p, [until |-> (IF Keeps("a lease counts from its call") THEN me.began ELSE now) + Ttl] @@ Rest)
            /\ UNCHANGED left
  /\ UNCHANGED <<now, jumped, document, writes>>

(* No answer comes in time. The write may still arrive. *)
GiveUp(p) ==
  LET me == process[p] IN
  /\ me.at \in {"write", "won"}
  /\ writes' = {IF w.from = p THEN [w EXCEPT !.heard = FALSE] ELSE w : w \in writes}
  /\ Set(p, [phase |-> IF me.does = "renew" THEN "in" ELSE "leaving"] @@ Rest)
  /\ UNCHANGED <<now, jumped, document, left>>

Next ==
  \/ Tick
  \/ \E p \in Processes : Begin(p) \/ Read(p) \/ Answer(p) \/ GiveUp(p)
  \/ \E w \in writes : Arrive(w)

(* A process may try for ever. TLC looks at so many writes. *)
Alike == Permutations(Processes)
Small == document.version <= Writes /\ Cardinality(writes) <= 2

-----------------------------------------------------------------------------
OneHolds == \A p, q \in Processes : process[p].until > now /\ process[q].until > now => p = q
(* Until a clock jumps, a lease lasts for as long as its holder thinks, by each of the two. So then one of them is enough. *)
NoneEndsEarly == \A p \in Processes :
  jumped = 0 /\ process[p].until > now /\ document.holder = <<p, process[p].try>> =>
    Min(document.ends, document.asked + document.ttl) >= process[p].until + Differ
NoneComesBack == document.holder \notin left
=============================================================================
