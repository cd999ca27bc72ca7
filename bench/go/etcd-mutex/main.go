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

type request struct {
	ID       int
	Command  string
	Argument struct {
		Ms     int
		Count  int
		HoldMs int
		Name   string
		serviceJob
	}
}

// serviceJob is the ServiceJob of bench/service/workload.ts. The job "loop" has a StartAt too.
type serviceJob struct {
	StartAt, CutOffAt float64
	Arrivals          []struct {
		Name             string
		OffsetMs, HoldMs float64
	}
}

// criticalSection is the CriticalSection of bench/lib/exclusion.ts.
type criticalSection struct {
	Name      string  `json:"name"`
	GrantedAt float64 `json:"grantedAt"`
	EndedAt   float64 `json:"endedAt"`
}

type worker struct {
	client *clientv3.Client
	// A mutex's key is derived from its session's lease, so callers that share a session do not
	// exclude each other. Each concurrent caller has its own, and reuses it in later jobs.
	sessions      []*concurrency.Session
	sessionsMutex sync.Mutex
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
	case "loop":
		hold := time.Duration(r.Argument.HoldMs) * time.Millisecond
		return w.runLoop(r.Argument.Name, r.Argument.Count, hold, r.Argument.StartAt, duration)
	case "service":
		return w.serveArrivals(r.Argument.serviceJob)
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

// runLoop returns the LoopResult of bench/contention/workload.ts.
func (w *worker) runLoop(
	name string, count int, hold time.Duration, startAt float64, window time.Duration,
) map[string][]any {
	sessions := w.getSessions(count)
	result := map[string][]any{"grantedMs": {}, "openMs": {}, "sections": {}}
	var resultMutex sync.Mutex
	record := func(kind string, value any) {
		resultMutex.Lock()
		defer resultMutex.Unlock()
		result[kind] = append(result[kind], value)
	}
	endAt := startAt + window.Seconds()*1000
	time.Sleep(toDuration(startAt - hostNow()))
	var callers sync.WaitGroup
	for _, session := range sessions {
		callers.Go(func() {
			mutex := concurrency.NewMutex(session, "/go/"+name)
			for calledAt := hostNow(); calledAt < endAt; calledAt = hostNow() {
				check(mutex.Lock(context.Background()))
				grantedAt := hostNow()
				if grantedAt < endAt {
					record("grantedMs", grantedAt-calledAt)
					time.Sleep(hold)
				} else {
					record("openMs", endAt-calledAt)
				}
				record("sections", criticalSection{name, grantedAt, hostNow()})
				check(mutex.Unlock(context.Background()))
			}
		})
	}
	callers.Wait()
	return result
}

// serveArrivals returns the ServiceReply of bench/service/workload.ts.
func (w *worker) serveArrivals(job serviceJob) map[string]any {
	type call struct {
		index     int
		latencyMs float64
		section   criticalSection
	}
	finished := make(chan call, len(job.Arrivals))
	latenciesMs := make([]float64, len(job.Arrivals))
	for index, arrival := range job.Arrivals {
		plannedAt := job.StartAt + arrival.OffsetMs
		latenciesMs[index] = job.CutOffAt - plannedAt
		time.AfterFunc(toDuration(plannedAt-hostNow()), func() {
			session := w.borrowSession()
			mutex := concurrency.NewMutex(session, "/go/"+arrival.Name)
			check(mutex.Lock(context.Background()))
			grantedAt := hostNow()
			time.Sleep(toDuration(arrival.HoldMs))
			section := criticalSection{arrival.Name, grantedAt, hostNow()}
			check(mutex.Unlock(context.Background()))
			w.returnSession(session)
			finished <- call{index, hostNow() - plannedAt, section}
		})
	}
	sections := []criticalSection{}
	cutOff := time.After(toDuration(job.CutOffAt - hostNow()))
	for isCutOff := false; !isCutOff && len(sections) < len(job.Arrivals); {
		select {
		case each := <-finished:
			latenciesMs[each.index] = each.latencyMs
			sections = append(sections, each.section)
		case <-cutOff:
			isCutOff = true
		}
	}
	unfinished := len(job.Arrivals) - len(sections)
	return map[string]any{"latenciesMs": latenciesMs, "unfinished": unfinished, "sections": sections}
}

// borrowSession takes an idle session, or creates one.
func (w *worker) borrowSession() *concurrency.Session {
	w.sessionsMutex.Lock()
	if len(w.sessions) > 0 {
		defer w.sessionsMutex.Unlock()
		session := w.sessions[0]
		w.sessions = w.sessions[1:]
		return session
	}
	w.sessionsMutex.Unlock()
	session, err := concurrency.NewSession(w.client)
	check(err)
	return session
}

func (w *worker) returnSession(session *concurrency.Session) {
	w.sessionsMutex.Lock()
	defer w.sessionsMutex.Unlock()
	w.sessions = append(w.sessions, session)
}

func (w *worker) getSessions(count int) []*concurrency.Session {
	for len(w.sessions) < count {
		session, err := concurrency.NewSession(w.client)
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

// hostNow returns the milliseconds on the monotonic clock that all processes share.
func hostNow() float64 {
	var now unix.Timespec
	check(unix.ClockGettime(unix.CLOCK_MONOTONIC, &now))
	return float64(now.Nano()) / 1e6
}

func toDuration(ms float64) time.Duration {
	return time.Duration(ms * float64(time.Millisecond))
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
