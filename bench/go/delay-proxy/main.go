// Command delay-proxy is a TCP proxy on loopback that delays every reply by a fraction of a
// millisecond. Linux only.
//
// Usage: delay-proxy MICROSECONDS PORT
//
// It prints the port that it listens on, and exits when its standard input closes. With "echo" as
// the only argument, it is an echo server, against which the added latency can be measured.
//
// The timers of Node and Go have a resolution of one millisecond when the process is idle, and
// netem needs root. A timerfd wakes the poller on time without spinning.
package main

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

type chunk struct {
	data  []byte
	dueAt time.Time
}

func main() {
	// With one thread, the scheduler does not spin on a core that the contestants need.
	runtime.GOMAXPROCS(1)
	handle := func(client net.Conn) { forward(client, client) }
	if os.Args[1] != "echo" {
		delay, err := time.ParseDuration(os.Args[1] + "us")
		check(err)
		handle = func(client net.Conn) { proxy(client, "127.0.0.1:"+os.Args[2], delay) }
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	fmt.Println(listener.Addr().(*net.TCPAddr).Port)
	go func() {
		for {
			client, err := listener.Accept()
			check(err)
			go handle(client)
		}
	}()
	_, _ = io.Copy(io.Discard, os.Stdin)
}

func proxy(client net.Conn, address string, delay time.Duration) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	go forward(server, client)

	// Reading continues while earlier chunks wait, so the delay does not limit throughput.
	replies := make(chan chunk, 4096)
	go func() {
		defer close(replies)
		readChunks(server, func(data []byte) {
			replies <- chunk{bytes.Clone(data), time.Now().Add(delay)}
		})
	}()
	timerFd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK)
	check(err)
	timer := os.NewFile(uintptr(timerFd), "timer")
	defer timer.Close()
	var expirations [8]byte
	for reply := range replies {
		if remaining := time.Until(reply.dueAt); remaining > 0 {
			setting := unix.ItimerSpec{Value: unix.NsecToTimespec(remaining.Nanoseconds())}
			check(unix.TimerfdSettime(timerFd, 0, &setting, nil))
			_, err := timer.Read(expirations[:])
			check(err)
		}
		// If the client has disconnected, forward closes the server connection, which ends the loop.
		_, _ = client.Write(reply.data)
	}
}

// forward copies without delay until the source closes, and then closes the target.
func forward(target, source net.Conn) {
	defer target.Close()
	// The reader of the target notices a broken connection.
	readChunks(source, func(data []byte) { _, _ = target.Write(data) })
}

func readChunks(source net.Conn, handle func(data []byte)) {
	buffer := make([]byte, 64<<10)
	for {
		count, err := source.Read(buffer)
		if err != nil {
			return
		}
		handle(buffer[:count])
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
