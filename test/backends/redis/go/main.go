// Increments a counter under a lock of redsync, for interop.proc.test.ts.
//
// It prints "ready", waits for a line on standard input, and then increments COUNT times.
package main

import (
	"bufio"
	"context"
	"fmt"
	"math"
	"os"
	"strconv"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

// Usage: main URL LOCK COUNTER COUNT
func main() {
	ctx := context.Background()
	options := must(redis.ParseURL(os.Args[1]))
	// Nothing may expire or time out on a busy machine.
	options.ReadTimeout = time.Minute
	client := redis.NewClient(options)
	mutex := redsync.New(goredis.NewPool(client)).NewMutex(
		os.Args[2],
		redsync.WithExpiry(10*time.Minute),
		redsync.WithTries(math.MaxInt),
		redsync.WithRetryDelay(5*time.Millisecond),
	)
	counter := os.Args[3]

	fmt.Println("ready")
	bufio.NewScanner(os.Stdin).Scan()
	for range must(strconv.Atoi(os.Args[4])) {
		check(mutex.Lock())
		value := must(client.Get(ctx, counter).Int())
		time.Sleep(2 * time.Millisecond)
		check(client.Set(ctx, counter, value+1, 0).Err())
		must(mutex.Unlock())
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
