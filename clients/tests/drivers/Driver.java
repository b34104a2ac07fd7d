import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import com.google.gson.JsonDeserializationContext;
import com.google.gson.JsonDeserializer;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.annotations.JsonAdapter;
import fencepost.BusyException;
import fencepost.Fencepost;
import fencepost.FencepostException;
import fencepost.Job;
import fencepost.Leadership;
import fencepost.Lease;
import fencepost.LeaseLostException;
import fencepost.Options;
import fencepost.Run;
import fencepost.Several;
import java.io.BufferedReader;
import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.Type;
import java.net.http.HttpClient;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** Makes the calls of ../src/protocol.ts with the packed jar, each on a thread of its own. */
final class Driver extends Thread {
    private static final Gson GSON = new Gson();
    private static final PrintStream OUT = new PrintStream(System.out, true, UTF_8);
    private static final String PROGRAM = System.getenv("FENCEPOST");

    private final JsonObject start;
    private final BlockingQueue<JsonObject> steps = new LinkedBlockingQueue<>();

    private Driver(JsonObject start) {
        this.start = start;
    }

    public static void main(String[] args) throws IOException {
        Map<String, Driver> calls = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            JsonObject command = GSON.fromJson(line, JsonObject.class);
            Driver call = calls.computeIfAbsent(text(command, "id"), id -> new Driver(command));
            if (command.has("url")) {
                call.start();
            } else if (text(command, "do").equals("cancel")) {
                call.cancel();
            } else {
                call.steps.add(command);
            }
        }
    }

    @Override
    public void run() {
        try {
            report("returned", Map.of("result", call()));
        } catch (FencepostException error) {
            String kind = interrupted() ? "StillInterrupted" : error.getClass().getSimpleName();
            Map<String, Object> fields = new HashMap<>(Map.of(
                    "error", kind.replace("Exception", ""), "code", error.code(), "message", error.getMessage()));
            error.httpStatus().ifPresent(status -> fields.put("httpStatus", status));
            if (error instanceof BusyException busy) {
                busy.holder().filter(holder -> holder.since() != null).ifPresent(holder ->
                        fields.put("busy", List.of(busy.lock(), holder.client(), holder.since().toEpochMilli())));
            }
            report("failed", fields);
        } catch (InterruptedException error) {
            report("failed", Map.of("error", "Cancelled"));
        } catch (Throwable error) {
            report("failed", Map.of("error", String.valueOf(error.getMessage())));
        }
    }

    /** Returns only once a scheduled job is closed, so that a later step cannot let it begin another run. */
    private void cancel() {
        interrupt();
        if (text(start, "do").equals("schedule")) {
            // `Job.close` may wait for the run, so we cannot await its return. It joins the job's thread only after it
            // has ended the rounds, and nothing else shows that from outside.
            Threads.eventually(() -> !isAlive() || List.of(getStackTrace()).toString().contains("Thread.join"));
        }
    }

    private String call() throws IOException, GeneralSecurityException, InterruptedException {
        List<String> urls = new ArrayList<>(List.of(text(start, "url")));
        if (start.has("others")) {
            start.getAsJsonArray("others").forEach(url -> urls.add(url.getAsString()));
        }
        Fencepost.Builder builder = Fencepost.builder(urls).token(text(start, "token")).client(text(start, "label"));
        if (start.has("ca")) {
            builder.httpClient(trusting(text(start, "ca")));
        }
        if (start.has("metricGroups")) {
            builder.metricGroups(GSON.fromJson(start.get("metricGroups"), String[].class));
        }
        Fencepost locks = start.has("isStore") ? builder.program(Path.of(PROGRAM)).open() : builder.build();
        String name = text(start, "name");
        JsonObject given = start.getAsJsonObject("options");
        Options options = options(given);
        switch (text(start, "do")) {
            case "withLock":
                return locks.withLock(name, options, this::followSteps);
            case "scoped":
                try (Lease lease = locks.lock(name, options.onLoss(loss -> report("lost", Map.of())))) {
                    return followSteps(lease);
                }
            case "several":
                try (Several all = locks.several(List.of(name.split(" ")), options)) {
                    List<String> fences = all.names().stream().map(each -> Long.toString(all.fence(each))).toList();
                    return followSteps(Map.of("fence", String.join(",", fences)), all::check);
                }
            case "campaign":
                try (Lease lease = locks.campaign(name, given.has("value") ? text(given, "value") : "", options)) {
                    return followSteps(lease);
                }
            case "once":
                return locks.once(name, String.class, options, this::followSteps);
            case "onceInOnce":
                return locks.once(
                        "outer", String.class, options, outer -> locks.once(name, String.class, options, Lease::name));
            case "unstoppable":
                return locks.once(name, String.class, options, lease -> {
                    report("held", Map.of());
                    Threads.eventually(() -> !steps.isEmpty());
                    return text(steps.remove(), "result");
                });
            case "unconvertible":
                if (name.equals("future")) {
                    return locks.once(name, Future.class, options, this::onAnotherThread).toString();
                }
                if (name.equals("decoder")) {
                    return locks.once(name, Receipt.class, options, lease -> new Receipt("original")).text();
                }
                Map<String, Object> value = new HashMap<>();
                Map<String, Object> kinds = Map.of("cycle", value, "number", Double.NaN, "class", Optional.empty());
                Object result = locks.once(name, Object.class, options, lease -> {
                    value.put("field", kinds.get(followSteps(lease)));
                    return value;
                });
                return result == value ? "the same value" : "another value";
            case "nested":
                locks.lock("earlier", options).close();
                locks.lock("earlier", options).close();
                try (Lease outer = locks.lock(name, options)) {
                    return locks.withLock(name, options, this::followSteps);
                }
            case "stacked":
                return stack(locks, List.of(name.split(" ")), options);
            case "fence":
                return locks.withLock(name, options, lease -> Long.toString(lease.fence()));
            case "leader":
                return locks.leader(name).map(leader -> leader.term() + " " + leader.value()).orElse("nobody");
            case "holders":
                return String.join(",", locks.holders(name).stream()
                        .map(holder -> holder.client() + " " + holder.since().toEpochMilli()).toList());
            case "metrics":
                return Fencepost.metrics();
            case "lead":
                return closeAtCancel(locks.lead(name, "", options, this::followSteps));
            case "schedule":
                return closeAtCancel(locks.schedule(name, text(given, "cron"), options, this::followSteps));
            case "future":
                return resultOf(locks.withLock(name, options, lease -> {
                    Future<String> task = onAnotherThread(lease);
                    return CompletableFuture.supplyAsync(() -> resultOf(task), work -> new Thread(work).start());
                }));
            case "task":
                return resultOf(locks.withLock(name, options, this::onAnotherThread));
            case "crowd":
                return Long.toString(crowd(locks, name, options));
            case "cancelMany":
                return Integer.toString(cancelMany(locks, name, options));
            default:
                throw new IllegalArgumentException("unknown call: " + text(start, "do"));
        }
    }

    private String stack(Fencepost locks, List<String> names, Options options)
            throws IOException, InterruptedException {
        List<String> rest = names.subList(1, names.size());
        if (names.get(0).equals("linger")) {
            String result = stack(locks, rest, options);
            Thread.sleep(3000);
            return result;
        }
        return locks.withLock(
                names.get(0), options, lease -> rest.isEmpty() ? followSteps(lease) : stack(locks, rest, options));
    }

    private Future<String> onAnotherThread(Lease lease) {
        FutureTask<String> task = new FutureTask<>(() -> followSteps(lease));
        new Thread(task).start();
        return task;
    }

    private static <T> T resultOf(Future<T> future) {
        try {
            return future.get();
        } catch (ExecutionException error) {
            throw error.getCause() instanceof RuntimeException known ? known : new CompletionException(error);
        } catch (InterruptedException error) {
            throw new IllegalStateException("the caller was interrupted, though the work is on another thread");
        }
    }

    private static String closeAtCancel(Job job) {
        try (job) {
            Thread.sleep(Long.MAX_VALUE);
        } catch (InterruptedException cancel) {
            return "stopped";
        }
        return "";
    }

    private static long crowd(Fencepost locks, String name, Options options) throws InterruptedException {
        try (Lease other = locks.lock("other", options)) {
            List<Future<Long>> callers = new ArrayList<>();
            for (int number = 0; number < 200; number++) {
                FutureTask<Long> caller = new FutureTask<>(
                        () -> Math.max(untilBusy(locks, name, options), untilBusy(locks, name, options)));
                new Thread(caller).start();
                callers.add(caller);
            }
            while (!callers.stream().allMatch(Future::isDone)) {
                try (Lease free = locks.lock("free", options)) {
                    Thread.sleep(100);
                }
            }
            other.check();
            return callers.stream().mapToLong(Driver::resultOf).max().orElseThrow();
        }
    }

    /** Returns the milliseconds until the client reports that the lock is busy. */
    private static long untilBusy(Fencepost locks, String name, Options options) throws InterruptedException {
        long began = System.currentTimeMillis();
        try (Lease lease = locks.lock(name, options)) {
            throw new IllegalStateException("a caller got the lock");
        } catch (BusyException busy) {
            return System.currentTimeMillis() - began;
        }
    }

    /** Two callers compete for each lock. */
    private static int cancelMany(Fencepost locks, String name, Options options) throws InterruptedException {
        AtomicInteger cancelled = new AtomicInteger();
        for (int round = 0; round < 500; round++) {
            String lock = name + "/" + round;
            Runnable attempt = () -> {
                try {
                    locks.lock(lock, options).close();
                } catch (InterruptedException cancel) {
                    cancelled.incrementAndGet();
                }
            };
            List<Thread> callers = List.of(new Thread(attempt), new Thread(attempt));
            callers.forEach(Thread::start);
            for (Thread caller : callers) {
                Thread.sleep(ThreadLocalRandom.current().nextInt(4));
                caller.interrupt();
                caller.join();
            }
            locks.leader(name); // lets the service keep up
        }
        return cancelled.get();
    }

    private String followSteps(Lease lease) throws IOException {
        Map<String, Object> held = new HashMap<>(Map.of("fence", fenceOrCode(lease), "slots", lease.slots()));
        if (lease instanceof Leadership leadership) {
            held.put("term", Long.toString(leadership.term()));
        } else if (lease instanceof Run run) {
            held.putAll(Map.of("tick", run.tick().toEpochMilli(), "attempt", run.attempt()));
        }
        return followSteps(held, lease::check);
    }

    private String followSteps(Map<String, Object> held, Runnable check) throws IOException {
        report("held", held);
        boolean wasInterrupted = false;
        while (true) {
            try {
                JsonObject step = steps.take();
                if (text(step, "do").equals("throw")) {
                    throw new IOException("Work");
                } else if (text(step, "do").equals("crash")) {
                    throw new StackOverflowError("Work");
                } else if (text(step, "do").equals("throwOther")) {
                    throwUnchecked(new Throwable("Work"));
                } else if (step.has("result")) {
                    if (wasInterrupted) {
                        currentThread().interrupt(); // as well-behaved work does
                    }
                    return text(step, "result");
                } else if (step.has("ms")) {
                    long blockMs = step.get("ms").getAsLong();
                    new CompletableFuture<>().completeOnTimeout("", blockMs, TimeUnit.MILLISECONDS).join();
                }
                report("checked", Map.of("holds", holds(check)));
            } catch (InterruptedException loss) {
                wasInterrupted = true;
                report("lost", Map.of());
            }
        }
    }

    @SuppressWarnings("unchecked") // as in Kotlin, which has no checked exceptions
    private static <T extends Throwable> void throwUnchecked(Throwable thrown) throws T {
        throw (T) thrown;
    }

    private void report(String event, Map<String, Object> fields) {
        Map<String, Object> line = new HashMap<>(fields);
        line.putAll(Map.of("id", start.get("id"), "event", event, "at", System.currentTimeMillis()));
        OUT.println(GSON.toJson(line));
    }

    private static Options options(JsonObject given) {
        Options options = given.has("waitMs") ? Options.waitAtMost(time(given, "waitMs")) : Options.waitForever();
        for (String option : given.keySet()) {
            options = switch (option) {
                case "ttlMs" -> options.ttl(time(given, option));
                case "maxHoldMs" -> options.maxHold(time(given, option));
                case "shared" -> options.shared();
                case "permits" -> options.permits(given.get(option).getAsInt(), given.get("of").getAsInt());
                case "payload" -> given.get(option).isJsonPrimitive()
                        ? options.payload(text(given, option))
                        : options.payload(GSON.fromJson(given.get(option), Map.class));
                case "attempts" -> options.attempts(given.get(option).getAsInt());
                case "retryPauseMs" -> options.retryPause(time(given, option));
                case "allowedDelayMs" -> options.allowedDelay(time(given, option));
                case "keepError" -> options.keepError();
                case "succeedAfterStop" -> given.get(option).getAsBoolean() ? options.succeedAfterStop() : options;
                default -> options;
            };
        }
        return options;
    }

    private static String fenceOrCode(Lease lease) {
        try {
            return Long.toString(lease.fence());
        } catch (FencepostException error) {
            return error.code();
        }
    }

    private static boolean holds(Runnable check) {
        try {
            check.run();
            return true;
        } catch (LeaseLostException loss) {
            return false;
        }
    }

    private static HttpClient trusting(String file) throws IOException, GeneralSecurityException {
        KeyStore trusted = KeyStore.getInstance(KeyStore.getDefaultType());
        trusted.load(null);
        try (FileInputStream certificate = new FileInputStream(file)) {
            trusted.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(certificate));
        }
        TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(trusted);
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(null, trust.getTrustManagers(), null);
        return HttpClient.newBuilder().sslContext(context).build();
    }

    private static Duration time(JsonObject object, String field) {
        return Duration.ofMillis(object.get(field).getAsLong());
    }

    private static String text(JsonObject object, String field) {
        return object.has(field) ? object.get(field).getAsString() : null;
    }

    @JsonAdapter(FailsOnce.class)
    record Receipt(String text) {}

    static final class FailsOnce implements JsonDeserializer<Receipt> {
        private static final AtomicInteger CALLS = new AtomicInteger();

        @Override
        public Receipt deserialize(JsonElement json, Type type, JsonDeserializationContext context) {
            if (CALLS.getAndIncrement() == 0) {
                throw new IllegalStateException("no database");
            }
            return new Receipt("decoded");
        }
    }
}
