"""Increments a counter under a lock of redis-py, for interop.proc.test.ts.

It prints "ready", waits for a line on standard input, and then increments COUNT times.

Usage: main.py URL LOCK COUNTER COUNT
"""

import sys
import time

import redis

url, name, counter, count = sys.argv[1:]
# Nothing may expire or time out on a busy machine.
client = redis.Redis.from_url(url, socket_timeout=60)
lock = client.lock(name, timeout=600, sleep=0.005)

print("ready", flush=True)
sys.stdin.readline()
for _ in range(int(count)):
    with lock:
        value = int(client.get(counter))
        time.sleep(0.002)
        client.set(counter, value + 1)
