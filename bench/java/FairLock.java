import com.google.gson.Gson;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

// The benchmark worker for Redisson's fair lock: `FairLock.java HOST:PORT`.
//
// It runs the jobs "names" and "loop" of bench/worker.ts, with the same protocol: one JSON object
// per line on stdin and stdout. Any error ends the process.

record Request(int id, String command, Job argument) {}

/** The Loop of bench/contention/workload.ts. The job "names" has only {@code count} and {@code ms}. */
record Job(String name, int count, int holdMs, double startAt, double ms) {}

record CriticalSection(String name, double grantedAt, double endedAt) {}

record LoopResult(Queue<Double> grantedMs, Queue<Double> openMs, Queue<CriticalSection> sections) {}

interface Caller {
  void run(int index) throws Exception;
}

final long pid = ProcessHandle.current().pid();
final ExecutorService threads = Executors.newCachedThreadPool();

void main(String[] args) {
  // Redisson's threads would keep the process alive without an explicit exit.
  try {
    var config = new Config();
    config.useSingleServer().setAddress("redis://" + args[0]);
    serve(Redisson.create(config));
    System.exit(0);
  } catch (Exception error) {
    error.printStackTrace();
    System.exit(1);
  }
}

void serve(RedissonClient client) throws Exception {
  var gson = new Gson();
  IO.println(gson.toJson(Map.of("pid", pid)));
  for (var line = IO.readln(); line != null; line = IO.readln()) {
    var request = gson.fromJson(line, Request.class);
    Object value = switch (request.command()) {
      case "names" -> measureNames(client, request.argument());
      case "loop" -> runLoop(client, request.argument());
      case "close" -> true;
      default -> throw new IllegalArgumentException("unknown job " + request.command());
    };
    IO.println(gson.toJson(Map.of("id", request.id(), "value", value)));
  }
}

/** Returns the locks per second of callers that each have their own name. */
double measureNames(RedissonClient client, Job job) throws Exception {
  var pairs = new LongAdder();
  double startedAt = hostNow();
  runCallers(job.count(), index -> {
    RLock lock = client.getFairLock("name-" + index + "-" + pid);
    while (hostNow() < startedAt + job.ms()) {
      lock.lock();
      lock.unlock();
      pairs.increment();
    }
  });
  return pairs.sum() / (hostNow() - startedAt) * 1e3;
}

LoopResult runLoop(RedissonClient client, Job loop) throws Exception {
  var result = new LoopResult(
      new ConcurrentLinkedQueue<>(), new ConcurrentLinkedQueue<>(), new ConcurrentLinkedQueue<>());
  double endAt = loop.startAt() + loop.ms();
  Thread.sleep(Duration.ofNanos((long) ((loop.startAt() - hostNow()) * 1e6)));
  runCallers(loop.count(), _ -> {
    RLock lock = client.getFairLock(loop.name());
    for (double calledAt = hostNow(); calledAt < endAt; calledAt = hostNow()) {
      lock.lock();
      double grantedAt = hostNow();
      if (grantedAt < endAt) {
        result.grantedMs().add(grantedAt - calledAt);
        if (loop.holdMs() > 0) Thread.sleep(loop.holdMs());
      } else {
        result.openMs().add(endAt - calledAt);
      }
      result.sections().add(new CriticalSection(loop.name(), grantedAt, hostNow()));
      lock.unlock();
    }
  });
  return result;
}

/** Runs each caller in its own thread, and waits for all of them. */
void runCallers(int count, Caller caller) throws Exception {
  var running = IntStream.range(0, count).mapToObj(index -> threads.submit(() -> {
    caller.run(index);
    return null;
  }));
  for (var future : running.toList()) future.get();
}

/** Returns milliseconds. On Linux, this is the monotonic clock that all processes share. */
double hostNow() {
  return System.nanoTime() / 1e6;
}
