// Command etcd-mutex is the benchmark worker for etcd's own concurrency.Mutex.
//
// Usage: etcd-mutex HOST:PORT...
//
// It runs the jobs of bench/worker.ts that the comparison tables need, and uses the same protocol:
// one JSON object per line on stdin and stdout. Any error ends the process.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"golang.org/x/sys/unix"
)

const ttlSeconds = 30

type request struct {
	ID       int
	Command  string
	Argument struct {
		Ms    int
		Count int
	}
}

type worker struct {
	client *clientv3.Client
	// A mutex's key is derived from its session's lease, so callers that share a session do not
	// exclude each other. Each concurrent caller has its own, and reuses it in later jobs.
	sessions  []*concurrency.Session
	held      *concurrency.Mutex
	waiters   sync.WaitGroup
	grantedAt []int64
}

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
	check(err)
	w := &worker{client: client}
	requests, replies := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	check(replies.Encode(map[string]any{"pid": os.Getpid()}))
	for {
		var next request
		if requests.Decode(&next) != nil {
			return
		}
		check(replies.Encode(map[string]any{"id": next.ID, "value": w.run(next)}))
	}
}

func (w *worker) run(r request) any {
	duration := time.Duration(r.Argument.Ms) * time.Millisecond
	switch r.Command {
	case "one":
		return w.measureOneName(duration)
	case "names":
		return w.measureNames(r.Argument.Count, duration)
	case "hold":
		w.held = concurrency.NewMutex(w.getSessions(1)[0], "/go/queue")
		check(w.held.Lock(context.Background()))
		return nil
	case "wait":
		w.queueWaiters(r.Argument.Count)
		return nil
	case "release":
		startedAt := now()
		check(w.held.Unlock(context.Background()))
		return startedAt
	case "served":
		w.waiters.Wait()
		return slices.Max(w.grantedAt)
	case "close":
		return nil
	}
	log.Fatalf("unknown job %q", r.Command)
	return nil
}

// measureOneName returns the Cost of bench/worker.ts.
func (w *worker) measureOneName(duration time.Duration) map[string]int64 {
	session := w.getSessions(1)[0]
	cpuBefore := cpuTime()
	latencies := lockRepeatedly(session, "one", time.Now().Add(duration))
	cpu := cpuTime() - cpuBefore
	slices.Sort(latencies)
	return map[string]int64{
		"pairs": int64(len(latencies)),
		"us":    latencies[len(latencies)/2].Microseconds(),
		"cpuUs": cpu.Microseconds(),
	}
}

// measureNames returns the locks per second of count callers, each with its own name.
func (w *worker) measureNames(count int, duration time.Duration) float64 {
	sessions := w.getSessions(count)
	pairs := make([]int, count)
	startedAt := time.Now()
	var callers sync.WaitGroup
	for index, session := range sessions {
		name := fmt.Sprintf("name-%d", index)
		callers.Go(func() { pairs[index] = len(lockRepeatedly(session, name, startedAt.Add(duration))) })
	}
	callers.Wait()
	total := 0
	for _, each := range pairs {
		total += each
	}
	return float64(total) / time.Since(startedAt).Seconds()
}

// queueWaiters starts waiters for the contended name. Each releases as soon as it is granted.
func (w *worker) queueWaiters(count int) {
	w.grantedAt = make([]int64, count)
	for index, session := range w.getSessions(count) {
		w.waiters.Go(func() {
			mutex := concurrency.NewMutex(session, "/go/queue")
			check(mutex.Lock(context.Background()))
			w.grantedAt[index] = now()
			check(mutex.Unlock(context.Background()))
		})
	}
}

func (w *worker) getSessions(count int) []*concurrency.Session {
	for len(w.sessions) < count {
		session, err := concurrency.NewSession(w.client, concurrency.WithTTL(ttlSeconds))
		check(err)
		w.sessions = append(w.sessions, session)
	}
	return w.sessions[:count]
}

// lockRepeatedly locks and unlocks a name that is unique to this process, and returns the latency
// of each pair.
func lockRepeatedly(session *concurrency.Session, name string, until time.Time) []time.Duration {
	mutex := concurrency.NewMutex(session, fmt.Sprintf("/go/%s-%d", name, os.Getpid()))
	var latencies []time.Duration
	for startedAt := time.Now(); startedAt.Before(until); startedAt = time.Now() {
		check(mutex.Lock(context.Background()))
		check(mutex.Unlock(context.Background()))
		latencies = append(latencies, time.Since(startedAt))
	}
	return latencies
}

// now returns nanoseconds on the clock of Node's process.hrtime.
func now() int64 {
	var at unix.Timespec
	check(unix.ClockGettime(unix.CLOCK_MONOTONIC, &at))
	return at.Nano()
}

func cpuTime() time.Duration {
	var usage unix.Rusage
	check(unix.Getrusage(unix.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
