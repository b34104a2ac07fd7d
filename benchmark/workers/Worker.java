import static java.nio.charset.StandardCharsets.UTF_8;

import fencepost.Fencepost;
import fencepost.FencepostLock;
import fencepost.Options;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import java.net.Socket;
import java.net.URI;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;

/** The worker for Java. The arguments are the library, the server's URL and the program. See ../clients.py. */
final class Worker {
    private interface Library {
        AutoCloseable lock(String name) throws Exception;
    }

    public static void main(String[] args) throws Exception {
        Library library = switch (args[0]) {
            case "fencepost" -> fencepost(open(args[1], args[2]));
            case "reentrant" -> reentrant(open(args[1], args[2]));
            case "curator" -> curator(URI.create(args[1]));
            default -> bare(URI.create(args[1]));
        };
        ExecutorService threads = Executors.newCachedThreadPool();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        try {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                if (line.equals("compiled")) {
                    System.out.println(ManagementFactory.getCompilationMXBean().getTotalCompilationTime() / 1e3);
                    continue;
                }
                String[] words = line.split(" ");
                List<Callable<Void>> tasks = new ArrayList<>();
                for (int task = 0; task < Integer.parseInt(words[1]); task++) {
                    String name = words[0].equals("hot") ? "hot" : "task-" + task;
                    int turns = Integer.parseInt(words[2]);
                    tasks.add(() -> takeTurns(library, name, turns));
                }

                long began = System.nanoTime();
                for (Future<Void> task : threads.invokeAll(tasks)) {
                    task.get();
                }
                System.out.println((System.nanoTime() - began) / 1e9);
            }
        } finally {
            threads.shutdownNow();
        }
    }

    private static Void takeTurns(Library library, String name, int turns) throws Exception {
        for (int turn = 0; turn < turns; turn++) {
            library.lock(name).close();
        }
        return null;
    }

    private static Fencepost open(String url, String program) {
        return Fencepost.builder(url).program(Path.of(program)).takeover(true).open();
    }

    private static Library fencepost(Fencepost locks) {
        Options options = Options.waitForever();
        return name -> locks.lock(name, options);
    }

    private static Library reentrant(Fencepost locks) {
        return name -> {
            FencepostLock lock = locks.reentrant(name);
            lock.lock();
            return lock::unlock;
        };
    }

    private static Library curator(URI url) {
        CuratorFramework client =
                CuratorFrameworkFactory.newClient(url.getAuthority(), new ExponentialBackoffRetry(1000, 3));
        client.start();
        return name -> {
            InterProcessMutex lock = new InterProcessMutex(client, "/curator/" + name);
            lock.acquire();
            return lock::release;
        };
    }

    /** The least that a lock on Redis needs, with a connection for each thread. */
    private static Library bare(URI url) {
        String release = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1])";
        ThreadLocal<Redis> connections = new ThreadLocal<>();
        return name -> {
            if (connections.get() == null) {
                connections.set(new Redis(url));
            }
            Redis redis = connections.get();
            String owner = UUID.randomUUID().toString();
            redis.expect("+OK", "SET", name, owner, "NX", "PX", "30000");
            return () -> redis.expect(":1", "EVAL", release, "1", name, owner);
        };
    }

    private static final class Redis {
        private final Socket socket;
        private final BufferedReader replies;

        Redis(URI url) throws IOException {
            socket = new Socket(url.getHost(), url.getPort());
            socket.setTcpNoDelay(true);
            replies = new BufferedReader(new InputStreamReader(socket.getInputStream(), UTF_8));
        }

        void expect(String expected, String... command) throws IOException {
            StringBuilder request = new StringBuilder("*" + command.length + "\r\n");
            for (String word : command) {
                request.append('$').append(word.length()).append("\r\n").append(word).append("\r\n");
            }
            socket.getOutputStream().write(request.toString().getBytes(UTF_8));
            String reply = replies.readLine();
            if (!expected.equals(reply)) {
                throw new IOException("Redis has replied " + reply + " to " + command[0]);
            }
        }
    }
}
