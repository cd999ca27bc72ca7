// Checks with Porcupine that each name in a history behaved as one lock with increasing fencing
// tokens. Reads one operation per line:
//
//	go run . <history.ndjson
//
// It prints the names that are not linearizable, and exits with 1 if there are any.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"slices"
	"sort"
	"time"

	"github.com/anishathalye/porcupine"
)

// test/robustness/operations.ts describes the fields.
type operation struct {
	Name         string
	Op           string
	FencingToken int64
	Weight       int64
	Capacity     int64
	From         float64
	Until        *float64
}

type holder struct{ fencingToken, weight int64 }

type lock struct {
	holders          []holder
	lastFencingToken int64
}

var model = porcupine.Model{
	Init: func() any { return lock{} },
	Step: func(state, input, _ any) (bool, any) {
		now, op := state.(lock), input.(operation)
		if op.Op == "acquire" {
			taken := op.Weight
			for _, each := range now.holders {
				taken += each.weight
			}
			next := append(slices.Clone(now.holders), holder{op.FencingToken, op.Weight})
			return taken <= op.Capacity && op.FencingToken > now.lastFencingToken, lock{next, op.FencingToken}
		}
		// A release or an expiry ends only its own lease.
		at := slices.IndexFunc(now.holders, func(each holder) bool { return each.fencingToken == op.FencingToken })
		if at < 0 {
			return false, state
		}
		return true, lock{slices.Delete(slices.Clone(now.holders), at, at+1), now.lastFencingToken}
	},
	Equal: func(a, b any) bool {
		one, other := a.(lock), b.(lock)
		return one.lastFencingToken == other.lastFencingToken && slices.Equal(one.holders, other.holders)
	},
}

func main() {
	names := map[string][]porcupine.Operation{}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		var op operation
		if err := json.Unmarshal(lines.Bytes(), &op); err != nil {
			log.Fatalf("%v: %s", err, lines.Text())
		}
		until := int64(math.MaxInt64)
		if op.Until != nil {
			until = int64(*op.Until * 1e6)
		}
		names[op.Name] = append(names[op.Name], porcupine.Operation{Input: op, Call: int64(op.From * 1e6), Return: until})
	}
	if err := lines.Err(); err != nil {
		log.Fatal(err)
	}
	refused := []string{}
	for name, operations := range names {
		switch porcupine.CheckOperationsTimeout(model, operations, 5*time.Minute) {
		case porcupine.Illegal:
			refused = append(refused, name)
		case porcupine.Unknown:
			log.Fatalf("%s: no result within five minutes", name)
		}
	}
	sort.Strings(refused)
	for _, name := range refused {
		fmt.Println(name)
	}
	if len(refused) > 0 {
		os.Exit(1)
	}
}
