import com.google.gson.Gson;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * The benchmark worker for Redisson's fair lock: {@code FairLock.java HOST:PORT}.
 *
 * <p>It runs the "loop" job of bench/worker.ts, with the same protocol: one JSON object per line on
 * stdin and stdout. Any error ends the process.
 */
public class FairLock {
  record Request(int id, String command, Loop argument) {}

  /** Each client has its own connections and {@code count} callers. */
  record Loop(String name, int clients, int count, int holdMs, double ms) {}

  record CriticalSection(String name, double grantedAt, double endedAt) {}

  record LoopResult(Queue<Double> grantedMs, Queue<Double> openMs, Queue<CriticalSection> sections) {}

  static final List<RedissonClient> clients = new ArrayList<>();
  static final ExecutorService threads = Executors.newCachedThreadPool();

  public static void main(String[] args) {
    // Redisson's threads would keep the process alive without an explicit exit.
    try {
      serve("redis://" + args[0]);
      System.exit(0);
    } catch (Exception error) {
      error.printStackTrace();
      System.exit(1);
    }
  }

  static void serve(String url) throws Exception {
    var gson = new Gson();
    System.out.println(gson.toJson(Map.of("pid", ProcessHandle.current().pid())));
    for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
      var request = gson.fromJson(lines.nextLine(), Request.class);
      Object value = switch (request.command()) {
        case "loop" -> runLoop(url, request.argument());
        case "close" -> true;
        default -> throw new IllegalArgumentException("unknown job " + request.command());
      };
      System.out.println(gson.toJson(Map.of("id", request.id(), "value", value)));
    }
  }

  static LoopResult runLoop(String url, Loop loop) throws Exception {
    while (clients.size() < loop.clients()) {
      var config = new Config();
      config.useSingleServer().setAddress(url);
      clients.add(Redisson.create(config));
    }
    var result = new LoopResult(
        new ConcurrentLinkedQueue<>(), new ConcurrentLinkedQueue<>(), new ConcurrentLinkedQueue<>());
    double endAt = now() + loop.ms();
    var callers = new ArrayList<Callable<Void>>();
    for (var client : clients) {
      for (int index = 0; index < loop.count(); index++) {
        callers.add(() -> runCaller(client.getFairLock(loop.name()), loop, endAt, result));
      }
    }
    for (var caller : threads.invokeAll(callers)) caller.get();
    return result;
  }

  static Void runCaller(RLock lock, Loop loop, double endAt, LoopResult result) throws Exception {
    for (double calledAt = now(); calledAt < endAt; calledAt = now()) {
      lock.lock();
      double grantedAt = now();
      if (grantedAt < endAt) {
        result.grantedMs().add(grantedAt - calledAt);
        if (loop.holdMs() > 0) Thread.sleep(loop.holdMs());
      } else {
        result.openMs().add(endAt - calledAt);
      }
      result.sections().add(new CriticalSection(loop.name(), grantedAt, now()));
      lock.unlock();
    }
    return null;
  }

  static double now() {
    return System.nanoTime() / 1e6;
  }
}
