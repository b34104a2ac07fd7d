package fencepost;

import com.google.gson.Gson;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import fencepost.Transport.Reply;
import java.io.IOException;
import java.net.http.HttpClient;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.ZoneId;
import java.util.Collection;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import java.util.function.Function;

/** A client of {@code fencepost serve}. Thread-safe: one is enough for a process, and it needs no closing. */
public final class Fencepost {
    /** {@code begin} of a job can wait for a tick that is this near. It is also the default pause between attempts. */
    private static final long TICK_DELAY_MS = 10_000;

    private final Transport transport;
    private final String client;
    private final Gson gson;
    private final NestingCheck nesting = new NestingCheck();
    private final AtomicBoolean hasWarned = new AtomicBoolean();

    private Fencepost(Transport transport, String client, Gson gson) {
        this.transport = transport;
        this.client = client;
        this.gson = gson;
        if (client != null) {
            Log.warnOfPassword("label", client);
        }
    }

    /** Begins a client of the service at {@code url}, such as {@code http://127.0.0.1:7171}. */
    public static Builder builder(String url) {
        return builder(List.of(url));
    }

    /** Begins a client of several services on one store. It uses the next when one fails. */
    public static Builder builder(List<String> urls) {
        return new Builder(List.copyOf(urls));
    }

    /**
     * Takes a lock, for try-with-resources. Locks are not re-entrant.
     *
     * @throws BusyException if the wait timeout has expired
     * @throws InterruptedException if the thread is interrupted; the client leaves the queue and releases a late grant
     */
    public Lease lock(String name, Options options) throws InterruptedException {
        Endpoint endpoint = new Endpoint(transport, "locks", name);
        Function<Reply, Lease> leaseOf = reply -> new Lease(endpoint, readGrant(reply), "release", new JsonObject());
        return nesting.await(new Acquisition<>(endpoint, "take", fields(options), 0, leaseOf), options);
    }

    /**
     * Holds a lock while {@code work} runs on this thread, and returns its result. If that is a {@code Future} or a
     * {@code CompletionStage}, the call returns at once, and the lock stays held until the future is done.
     *
     * @throws BusyException if the wait timeout has expired
     * @throws LeaseLostException if the lease was lost before the work ended; what the work threw is its cause
     */
    public <T, E extends Exception> T withLock(String name, Options options, Work<T, E> work)
            throws E, InterruptedException {
        return lock(name, options).run(work);
    }

    /**
     * Like {@link #lock}, for several locks: all or none. The wait timeout is for all of them together. Calls that name
     * the same locks in any order do not deadlock.
     *
     * @throws LeaseLostException if the client lost one of the locks while it waited for another
     */
    public Several several(Collection<String> names, Options options) throws InterruptedException {
        return Several.take(this, names, options);
    }

    /** Like {@link #lock}: waits until this candidate leads. Observers then see {@code value}, such as its address. */
    public Leadership campaign(String name, String value, Options options) throws InterruptedException {
        Endpoint endpoint = new Endpoint(transport, "elections", name);
        JsonObject fields = fields(options.with("word", new JsonPrimitive(value)));
        Function<Reply, Leadership> leaseOf =
                reply -> new Leadership(endpoint, readGrant(reply), reply.body().get("term_str").getAsLong(), value);
        return new Acquisition<>(endpoint, "campaign", fields, 0, leaseOf).await(options).lease();
    }

    /**
     * Starts a job that runs {@code task} whenever this candidate leads. After a loss or anything that the task
     * throws, it campaigns again. It resigns and ends when the task returns, or when the job is closed.
     */
    public Job lead(String name, String value, Options options, Task<? super Leadership> task) {
        return Job.start(name, new Endpoint(transport, "elections", name)::get, new Job.Rounds<Leadership>() {
            @Override
            public Leadership acquire() throws InterruptedException {
                return campaign(name, value, options);
            }

            @Override
            public boolean run(Leadership leadership, BooleanSupplier isStopped) throws Exception {
                return leadership.run(lease -> {
                    task.run(leadership);
                    return false;
                });
            }
        });
    }

    /**
     * Returns who leads an election, if anybody does. Each call asks the store, so a call after an exception reports
     * the present leader too.
     */
    public Optional<Leader> leader(String name) throws InterruptedException {
        if (new Endpoint(transport, "elections", name).get().body().get("leader") instanceof JsonObject leader) {
            return Optional.of(new Leader(leader.get("term_str").getAsLong(), leader.get("word").getAsString()));
        }
        return Optional.empty();
    }

    /**
     * Runs {@code work} unless a result is stored for {@code key}. Every caller gets the result as Gson reads it back.
     * If the work throws or its process dies, the next caller runs it again.
     *
     * <p>If the result cannot be stored, this call logs a warning and returns it, unchanged if Gson cannot convert it.
     * Later calls fail with the code {@code not-kept}.
     */
    public <T, E extends Exception> T once(String key, Class<T> type, Options options, Work<T, E> work)
            throws E, InterruptedException {
        gson.getAdapter(type); // refuses a type that Gson cannot write, before the work has had its effect
        if (type == Future.class || type == CompletionStage.class) {
            // Otherwise the key would count as done, even if the future fails later.
            throw new InvalidRequestException("once cannot store a future; wait for its value inside the work");
        }

        Endpoint endpoint = new Endpoint(transport, "once", key);
        Function<Reply, Lease> leaseOf = reply -> reply.body().has("at_unix_ms")
                ? null
                : new Lease(endpoint, readGrant(reply), "leave", new JsonObject());
        var begun = new Acquisition<>(endpoint, "begin", fields(options), 0, leaseOf).await(options);
        if (begun.lease() == null) {
            return gson.fromJson(begun.reply().body().get("result"), type);
        }
        return begun.lease().<T, E>run(lease -> lease.keep(work.run(lease), type, gson));
    }

    /**
     * Starts a job that runs {@code task} at each tick of a schedule, on one of the hosts that make this call. Runs
     * never overlap. {@code cron} has five fields as in a crontab, or six with the seconds first. A semicolon
     * separates several schedules. A run that the job's end interrupts counts as failed; see
     * {@link Options#succeedAfterStop}.
     *
     * @throws InvalidRequestException if the service refuses the schedule
     */
    public Job schedule(String name, String cron, Task<? super Run> task) {
        return schedule(name, cron, Options.waitForever(), task);
    }

    /** Like the form without options. The wait timeout says how long a tick waits for a run that has not ended. */
    public Job schedule(String name, String cron, Options options, Task<? super Run> task) {
        Options zoned = options.toFields().has("time_zone") ? options : options.timeZone(ZoneId.systemDefault());
        Options terms = zoned.with("schedule", new JsonPrimitive(cron));
        Endpoint endpoint = new Endpoint(transport, "jobs", name);
        Function<Reply, Run> leaseOf =
                reply -> reply.body().has("owner") ? new Run(endpoint, readGrant(reply), reply.body()) : null;
        long delayMs = TICK_DELAY_MS + terms.millis("retry_pause").orElse(TICK_DELAY_MS);
        Ticks ticks = new Ticks(new Acquisition<>(endpoint, "begin", fields(terms), delayMs, leaseOf), terms, task);
        return Job.start(name, ticks::askForNext, ticks);
    }

    private JsonObject fields(Options options) {
        JsonObject fields = options.toFields();
        fields.addProperty("client", client);
        return fields;
    }

    private Grant readGrant(Reply reply) {
        Grant grant = Grant.parse(reply);
        if (grant.endsWithService() && !hasWarned.getAndSet(true)) {
            Log.warn("if the service dies, its store frees all locks before their holders notice; "
                    + "check fences at the resource, or use a store with TTLs");
        }
        return grant;
    }

    /** The settings of a client. */
    public static final class Builder {
        private final List<String> urls;
        private String token;
        private String client;
        private HttpClient http;
        private Gson gson = new Gson();

        private Builder(List<String> urls) {
            this.urls = urls;
        }

        /** Sets the bearer token, if the service has {@code --tokens}. Null means none. */
        public Builder token(String token) {
            this.token = token == null ? null : token.strip();
            return this;
        }

        /** Sets how listings name this client. The default is the host name and the process id. */
        public Builder client(String name) {
            this.client = name;
            return this;
        }

        /** Sets the HTTP client, for instance one that trusts a private CA. */
        public Builder httpClient(HttpClient http) {
            this.http = http;
            return this;
        }

        /** Sets the Gson for the results of {@code once}, for instance one with an adapter for {@code Instant}. */
        public Builder gson(Gson gson) {
            this.gson = Objects.requireNonNull(gson);
            return this;
        }

        /** Returns the client. It connects at its first request. */
        public Fencepost build() {
            HttpClient chosen = http != null
                    ? http
                    : HttpClient.newBuilder().connectTimeout(Duration.ofMillis(Transport.TIMEOUT_MS)).build();
            return new Fencepost(new Transport(chosen, urls, token), client != null ? client : processName(), gson);
        }

        /** Returns null if the host name is unknown; listings then show the address. InetAddress could wait for DNS. */
        private static String processName() {
            String host;
            try {
                host = Files.readString(Path.of("/proc/sys/kernel/hostname")).strip();
            } catch (IOException notLinux) {
                host = System.getenv().getOrDefault("HOSTNAME", System.getenv("COMPUTERNAME"));
            }
            return host == null ? null : host + " pid " + ProcessHandle.current().pid();
        }
    }
}
