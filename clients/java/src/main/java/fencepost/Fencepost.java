package fencepost;

import com.google.gson.Gson;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import fencepost.Transport.Reply;
import java.io.FileInputStream;
import java.io.IOException;
import java.lang.reflect.Type;
import java.net.http.HttpClient;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.sql.SQLException;
import java.time.Duration;
import java.time.ZoneId;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import javax.sql.DataSource;

/**
 * A client that takes locks, elects leaders, shares scheduled jobs and does work only once. It is thread-safe, so
 * create one for your application, and share it.
 *
 * <pre>{@code
 * Fencepost locks = Fencepost.open("redis://10.0.0.5?fence=clock");
 *
 * try (Lease lease = locks.lock("orders/1001", Options.waitAtMost(Duration.ofSeconds(10)))) {
 *     ship(lease.fence());
 * }
 * }</pre>
 *
 * <p>{@link #open} needs only the URL of a store and the {@code fencepost} program. To use a {@code fencepost serve}
 * that somebody else runs, pass its URL to {@link #builder(String)} instead.
 */
public final class Fencepost implements AutoCloseable {
    // Beyond its wait timeout, `begin` of a job can wait for a tick that is this near, and for the retry pause.
    private static final long TICK_DELAY_MS = 10_000;
    private static final long DEFAULT_RETRY_PAUSE_MS = 10_000;

    final KeptLocks kept = new KeptLocks();

    private final ClientState state;
    /** Null for a client of shared services. */
    private final PrivateService ownService;
    private final String label;
    /** Null unless the program has its own. */
    private final JsonCodec ownCodec;
    private final NestingCheck nesting = new NestingCheck();
    private final Map<FencepostLock.Key, FencepostLock.Hold> holds = new ConcurrentHashMap<>();
    private final AtomicBoolean hasWarnedOfServiceDeath = new AtomicBoolean();
    private final AtomicBoolean isClosed = new AtomicBoolean();

    private Fencepost(ClientState state, PrivateService ownService, String label, JsonCodec ownCodec) {
        this.state = state;
        this.ownService = ownService;
        this.label = label;
        this.ownCodec = ownCodec;
    }

    /**
     * Opens a store, such as {@code redis://10.0.0.5}, or {@code memory:tests} for a unit test. This starts the
     * {@code fencepost} program, from the platform's jar or else the {@code PATH}, as a private service. That talks to
     * the store on the client's behalf, and ends with the client or the JVM. For other settings, use
     * {@link Builder#open}.
     *
     * @throws UnavailableException if the program is missing, or the store stays unreachable for 3 s
     * @throws AccessDeniedException if the store rejects the credentials in the URL
     * @throws InvalidRequestException if the URL is not valid
     */
    public static Fencepost open(String storeUrl) {
        return builder(storeUrl == null ? "" : storeUrl).open();
    }

    /**
     * Returns a builder for a client with further settings. Pass either the URL of a store and call
     * {@link Builder#open}, or that of a service, such as {@code http://127.0.0.1:7171}, and {@link Builder#build}.
     */
    public static Builder builder(String url) {
        return builder(List.of(url));
    }

    /** Returns a builder for a client of several services on one store, which moves on to the next when one fails. */
    public static Builder builder(List<String> urls) {
        return new Builder(List.copyOf(urls));
    }

    /**
     * Takes the locks of {@code rows}, runs {@code work} in a PostgreSQL transaction, and commits only if no newer
     * holder has reached any of those rows. Name each row that a lock protects, even if the work only reads it. If the
     * call returns, the work is committed, even if a lease has ended just afterwards. A loss interrupts nothing,
     * but it closes the transaction's connection, so that the next holder need not wait for your work.
     *
     * <p>To write under a lease that you already hold, pass it in {@link Options#lease(Lease)}. To choose a tenant or a
     * role, use {@link Options#setup}.
     *
     * @throws BusyException if the wait timeout has expired, also behind a row that a paused holder keeps locked
     * @throws StaleException if a lock was lost before the commit; you can repeat the call
     * @throws CommitUnknownException if the commit got no reply; after any other exception, nothing is committed
     * @throws InvalidRequestException if a transaction is already open on this pool, or a table is not strict
     */
    public <T, E extends Exception> T fenced(DataSource pool, List<FencedRow> rows, Options options,
            FencedWork<T, E> work) throws E, SQLException, InterruptedException {
        return new FencedCall(pool, Frameworks.get().managerOf(pool), rows, options).run(this, work);
    }

    /** Like the form for a {@code DataSource}, in a transaction of Spring's manager, which JPA needs. */
    public <T, E extends Exception> T fenced(SpringTransactions spring, List<FencedRow> rows, Options options,
            FencedWork<T, E> work) throws E, SQLException, InterruptedException {
        return new FencedCall(spring.manager.pool(), spring.manager, rows, options).run(this, work);
    }

    /**
     * Waits for a lock, and returns its lease, which the client renews until you close it. Use it in a
     * try-with-resources statement. A thread that asks for the same lock again waits for itself, so use
     * {@link #reentrant} if your calls can be nested.
     *
     * @throws BusyException if the wait timeout has expired
     * @throws InterruptedException if the thread is interrupted; the client leaves the queue and releases a late grant
     */
    public Lease lock(String name, Options options) throws InterruptedException {
        Lease lease = kept.reopen(Lease.class, List.of(name), options);
        if (lease == null) {
            lease = lockOne(name, options);
            lease.staysForCommit = kept.watch(lease, lease.held(), options, lease::end);
        }
        return lease;
    }

    /** Returns the lock with this name as a re-entrant {@link java.util.concurrent.locks.Lock}, without taking it. */
    public FencepostLock reentrant(String name) {
        return reentrant(name, Options.waitForever());
    }

    /**
     * Like {@link #reentrant(String)}, with options such as a TTL. Their wait timeout applies to
     * {@link FencepostLock#lock} and {@link FencepostLock#lockInterruptibly}.
     */
    public FencepostLock reentrant(String name, Options options) {
        return new FencepostLock(this, holds, name, options);
    }

    /**
     * Holds a lock while {@code work} runs on this thread, and returns its result. If that is a {@code Future} or a
     * {@code CompletionStage}, the call returns at once, and the lock stays held until the future is done.
     *
     * @throws BusyException if the wait timeout has expired
     * @throws LeaseLostException if the lease was lost before the work ended, unless you have set
     *     {@link Options#checkManually}; what the work threw is its cause
     * @throws InvalidRequestException inside a transaction of Spring, unless you set {@link Options#inTransaction}
     */
    public <T, E extends Exception> T withLock(String name, Options options, Work<T, E> work)
            throws E, InterruptedException {
        TransactionCheck.beforeWithLock(name, options);
        return lockOne(name, options).run(work);
    }

    /**
     * Takes all of these locks or none, for work such as a transfer between two accounts. The wait timeout covers all
     * of them together. The client takes them in a fixed order, so two calls cannot deadlock however you list them.
     * One request takes all exclusive locks, whereas shared locks and permits need a request each.
     *
     * @throws LeaseLostException if the client lost one of the locks while it waited for another
     */
    public Several several(Collection<String> names, Options options) throws InterruptedException {
        return Several.take(this, state.transport, names, options);
    }

    /**
     * Waits until this candidate leads the election, for a single term. While it leads, {@link #leader} shows others
     * the {@code value}, which is usually its address. To campaign again after a loss, use {@link #lead} instead.
     */
    public Leadership campaign(String name, String value, Options options) throws InterruptedException {
        options.refuseManualCheck("campaign");
        Endpoint endpoint = new Endpoint(state, "elections", name);
        if (state.meter != null) {
            state.meter.enter(name);
        }
        JsonObject fields = fields(options.with("word", new JsonPrimitive(value)));
        Function<Reply, Leadership> leaseOf =
                reply -> new Leadership(endpoint, readGrant(reply), reply.body().get("term_str").getAsLong(), value);
        return nesting.remember(new Acquisition<>(endpoint, "campaign", fields, 0, leaseOf).await(options).lease());
    }

    /**
     * Starts a job that runs {@code task} whenever this candidate leads. Call it in every instance of your program, and
     * the task runs in one of them at a time. If the lease is lost or the task throws, the job campaigns again. It
     * resigns and ends when the task returns, or when you close it.
     */
    public Job lead(String name, String value, Options options, Task<? super Leadership> task) {
        options.refuseManualCheck("lead");
        options.refuseThoseOfFenced();
        Endpoint election = new Endpoint(state, "elections", name);
        Endpoint.Attempt check = () -> {
            election.checkProtocol();
            return election.get();
        };
        return Job.start(name, state.activities, check, new Job.Rounds<Leadership>() {
            @Override
            public Leadership acquire() throws InterruptedException {
                return campaign(name, value, options);
            }

            @Override
            public boolean run(Leadership leadership, BooleanSupplier isStopped) throws Exception {
                return leadership.run(lease -> {
                    FencepostLock.runAsHolder(holds, leadership, task);
                    return false; // a task that returns ends the job
                });
            }
        });
    }

    /**
     * Returns who leads an election, if anybody does. Each call asks the store, so a follower can simply call this
     * again after an outage, and gets the present leader.
     */
    public Optional<Leader> leader(String name) throws InterruptedException {
        if (new Endpoint(state, "elections", name).get().body().get("leader") instanceof JsonObject leader) {
            return Optional.of(new Leader(leader.get("term_str").getAsLong(), leader.get("word").getAsString()));
        }
        return Optional.empty();
    }

    /**
     * Runs {@code work} for the first caller with this key, and gives all later callers its result, which makes a
     * request safe to retry. The first caller gets the very object, and the others a copy from its JSON. If the work
     * throws, returns after Fencepost has told it to stop, or dies with its process, the next caller runs it again, so
     * each step must be safe to repeat. For writes to PostgreSQL, {@link OnceKeys#transactionOnce} rules that out.
     *
     * <p>Work that returns after an interrupt of your own, as from {@code future.cancel(true)}, never runs again. You
     * get its result and keep the interrupt. It may be half done, though, so this call logs a warning, and later ones
     * fail with the code {@code not-kept}, unless you set {@link Options#succeedAfterStop}.
     *
     * <p>A lease that runs out, as after a pause, doesn't interrupt the work. If another caller has stored a result
     * meanwhile, this call returns that one.
     *
     * <p>If the result is too long, or would lose data in JSON, as an instance of a subclass of {@code type} does, this
     * call logs a warning and still returns it. The work counts as done, so later calls fail with the code
     * {@code not-kept}.
     *
     * @throws FencepostException with the code {@code other-payload} if the key was used with another
     *     {@link Options#payload}; in a web service, answer with its {@link FencepostException#httpStatus}
     * @throws BusyException if another caller was still doing the work when the wait timeout expired
     * @throws InvalidRequestException if a retry could not get {@code type} from JSON, or inside a transaction of
     *     Spring, {@code fenced} or {@code transactionOnce}, unless you set {@link Options#inTransaction}
     */
    public <T, E extends Exception> T once(String key, Class<T> type, Options options, Work<T, E> work)
            throws E, InterruptedException {
        return runOnce(key, type, options, work);
    }

    /** Like the form with a {@code Class}, for a generic type such as {@code List<Ticket>}. */
    public <T, E extends Exception> T once(String key, ResultType<T> type, Options options, Work<T, E> work)
            throws E, InterruptedException {
        return runOnce(key, type.type, options, work);
    }

    private <T, E extends Exception> T runOnce(String key, Type type, Options options, Work<T, E> work)
            throws E, InterruptedException {
        return new Once(state, codec(), this::fields, this::readGrant).run(key, type, options, work);
    }

    /**
     * Starts a job that runs {@code task} on a schedule. If several hosts make this call, only one of them runs the
     * task each time, and runs never overlap. {@code cron} has five fields as in a crontab, or six with the seconds
     * first, and you can join several expressions with semicolons. If the job is closed during a run, that run finishes
     * first, unless another attempt would repeat it. In that case it is interrupted, and counts as failed unless you
     * set {@link Options#succeedAfterStop}.
     *
     * @throws InvalidRequestException if the schedule is wrong, or if Spring or Quartz would read it differently
     * @throws FencepostException with the code {@code mismatch} if you set no {@link Options#timeZone}, and the job has
     *     a zone with other ticks than that of the JVM
     */
    public Job schedule(String name, String cron, Task<? super Run> task) {
        return schedule(name, cron, Options.waitForever(), task);
    }

    /**
     * Like {@link #schedule(String, String, Task)}, with options such as a time zone or further attempts. Their wait
     * timeout says how long a run waits for an earlier one that has not ended yet, before it is skipped.
     */
    public Job schedule(String name, String cron, Options options, Task<? super Run> task) {
        options.refuseManualCheck("schedule");
        Options zoned = options.toFields().has("time_zone")
                ? options
                : options.with("local_time_zone", Options.nameOf(ZoneId.systemDefault()));
        Options terms = zoned.with("schedule", new JsonPrimitive(cron));
        Endpoint endpoint = new Endpoint(state, "jobs", name);
        Function<Reply, Run> leaseOf =
                reply -> reply.body().has("owner") ? new Run(endpoint, readGrant(reply), reply.body()) : null;
        long extraTimeMs = TICK_DELAY_MS + terms.millis("retry_pause").orElse(DEFAULT_RETRY_PAUSE_MS);
        Task<Run> asHolder = run -> FencepostLock.runAsHolder(holds, nesting.remember(run), task);
        Acquisition<Run> acquisition = new Acquisition<>(endpoint, "begin", fields(terms), extraTimeMs, leaseOf);
        return new Ticks(acquisition, terms, asHolder).start();
    }

    /**
     * Returns who holds a lock, or an empty list if it is free. Use it for status pages and logs, but not to decide
     * whether to work, because the answer can be out of date when it arrives.
     */
    public List<Holder> holders(String name) throws InterruptedException {
        return Holder.parseAll(new Endpoint(state, "locks", name).get().body());
    }

    /**
     * Returns the metrics of all stores that this JVM has open through {@link #open}, in Prometheus's text format.
     * Append them to the response of your {@code /metrics}. A shared service reports for its clients itself.
     */
    public static String metrics() throws InterruptedException {
        return Metrics.scrape();
    }

    /**
     * Lets a test move the store's time and end leases, so that it need not wait for a loss, a tick or an expiry.
     *
     * @throws FencepostException with the code {@code unsupported}, unless this client has opened {@code memory:}
     */
    public Testing testing() {
        return new Testing(state);
    }

    /**
     * Ends the client, along with its jobs and any private service. It first waits for scheduled runs as
     * {@link Job#close} does, except on a {@code memory:} store, where a test may have left one behind. Then calls that
     * wait for a lock fail with the code {@code closed}, and so do later ones.
     *
     * <p>Other threads that hold a lock get 10 s to finish, during which their leases are renewed. After that, they
     * learn of a loss, and their locks are left to expire. Locks that this thread still holds are released at once.
     */
    @Override
    public void close() {
        if (isClosed.getAndSet(true)) {
            return;
        }
        if (!state.isInMemory) {
            state.activities.finishRuns();
        }
        boolean isIdle = state.activities.close();
        // A shared service stays within reach, for the releases that are still being repeated.
        if (ownService != null) {
            state.transport.isClosed = true;
            state.clock.clients.remove(state.activities);
            ownService.leave(isIdle);
        }
    }

    /** Like {@link #lock}, for a caller that checks the open transaction itself. */
    Lease lockOne(String name, Options options) throws InterruptedException {
        Endpoint endpoint = new Endpoint(state, "locks", name);
        Function<Reply, Lease> leaseOf = reply -> new Lease(endpoint, readGrant(reply), "release", new JsonObject());
        return await(List.of(name), new Acquisition<>(endpoint, "take", fields(options), 0, leaseOf), options);
    }

    /** Takes the locks for {@link #several} in one request. */
    Lease lockAll(List<String> names, Options options) throws InterruptedException {
        return await(names, CombinedLease.acquisition(state, names, fields(options), this::readGrant), options);
    }

    private Lease await(List<String> names, Acquisition<Lease> acquisition, Options options)
            throws InterruptedException {
        return kept.take(names, options, limited -> nesting.await(names, acquisition, limited));
    }

    private JsonObject fields(Options options) {
        options.refuseThoseOfFenced();
        JsonObject fields = options.toFields();
        fields.addProperty("client", label);
        if (options.payload() != null) {
            fields.add("payload", codec().payloads.toJson(options.payload()));
        }
        return fields;
    }

    /** The default is loaded only at its first use, which keeps {@link #open} quick. */
    private JsonCodec codec() {
        return ownCodec != null ? ownCodec : JsonCodec.DEFAULT;
    }

    private Grant readGrant(Reply reply) {
        Grant grant = Grant.parse(reply);
        // Nobody expects a store in memory to outlive its service.
        if (grant.endsWithService() && !state.isInMemory && !hasWarnedOfServiceDeath.getAndSet(true)) {
            Log.warn("if the service dies, its store frees all locks before their holders notice; "
                    + "check fences at the resource, or use a store with TTLs");
        }
        return grant;
    }

    /** Collects the settings of a client. Finish with {@link #open} for a store, or {@link #build} for a service. */
    public static final class Builder {
        private final List<String> urls;
        private String token;
        private String client;
        private HttpClient http;
        private Gson gson;
        private Object objectMapper;
        private Path program;
        private String namespace;
        private Boolean takeover;
        private List<String> metricGroups = List.of();

        private Builder(List<String> urls) {
            this.urls = urls;
        }

        /** Sets the bearer token for a shared service that was started with {@code --tokens}. Null means none. */
        public Builder token(String token) {
            this.token = token == null ? null : token.strip();
            return this;
        }

        /** Sets how listings name this client. The default is the host name and the process id. */
        public Builder client(String name) {
            this.client = name;
            return this;
        }

        /** Sets the HTTP client for a shared service, for instance one that trusts a private CA. */
        public Builder httpClient(HttpClient http) {
            this.http = http;
            return this;
        }

        /**
         * Sets the Gson for the results and payloads of {@code once}, for instance one with adapters for your
         * types. If it reads every number of an undeclared type as a double, the client keeps them exact.
         */
        public Builder gson(Gson gson) {
            this.gson = Objects.requireNonNull(gson);
            return this;
        }

        /**
         * Lets your {@code ObjectMapper} convert the results of {@code once}, with its modules and annotations. The
         * parameter has no such type, because this package does not depend on Jackson. Payloads stay with Gson.
         */
        public Builder jackson(Object objectMapper) {
            this.objectMapper = Objects.requireNonNull(objectMapper);
            return this;
        }

        /** Sets the program that {@link #open} starts instead of that in the platform's jar or on the {@code PATH}. */
        public Builder program(Path program) {
            this.program = program.toAbsolutePath();
            return this;
        }

        /**
         * Sets the namespace for {@link #open}, which keeps your locks apart from those of other applications on the
         * same store. The default is that of the CLI, which reads {@code FENCEPOST_NAMESPACE}.
         */
        public Builder namespace(String namespace) {
            this.namespace = Objects.requireNonNull(namespace);
            return this;
        }

        /**
         * Sets what the private service does with the locks when the JVM ends without releasing them. With true, it
         * releases them at once, and with false, it leaves them to expire. By default it releases them as soon as the
         * JVM's child processes have ended too, since those may still be doing the protected work.
         */
        public Builder takeover(boolean takeover) {
            this.takeover = takeover;
            return this;
        }

        /** Sets prefixes of lock names, such as {@code orders/}, which become the metrics' label {@code group}. */
        public Builder metricGroups(String... prefixes) {
            this.metricGroups = List.of(prefixes);
            return this;
        }

        /**
         * Opens the store as {@link Fencepost#open} does, with these settings. Clients in one JVM that have the same
         * store and settings share a private service, so they also share the locks of a store in memory.
         */
        public Fencepost open() {
            // An unset variable must not select the default store, which excludes no other host.
            String url = urls.size() == 1 ? urls.get(0) : "";
            if (url.isEmpty() || url.startsWith("http:") || url.startsWith("https:") || url.contains("\0")) {
                throw new InvalidRequestException("open needs the URL of one store, such as redis://10.0.0.5; "
                        + "for the URL of a service, call Fencepost.builder(url).build()");
            }
            if (token != null || http != null) {
                throw new InvalidRequestException(
                        "token and httpClient are for a shared service; put a store's credentials into its URL");
            }

            // As in the other languages, the variable comes before the configuration's default.
            String store = url.equals("default") ? System.getenv().getOrDefault("FENCEPOST_STORE", url) : url;
            JsonCodec codec = ownCodec(); // it can throw, so it comes before the service
            PrivateService service = PrivateService.join(new ServiceProcess.Settings(
                    Objects.toString(program, "fencepost"), store, namespace, takeover, metricGroups));
            return new Fencepost(new ClientState(service, store), service, label(), codec);
        }

        /** Returns a client of the shared service. It connects at its first request, so the service may start later. */
        public Fencepost build() {
            if (program != null || namespace != null || takeover != null || !metricGroups.isEmpty()) {
                throw new InvalidRequestException("program, namespace, takeover and metricGroups are for a private "
                        + "service; leave them out, or pass the URL of a store and call open instead of build");
            }
            HttpClient chosen = http != null
                    ? http
                    : HttpClient.newBuilder().connectTimeout(Duration.ofMillis(Transport.TIMEOUT_MS)).build();
            List<Service> services = urls.stream().<Service>map(url -> new SharedService(chosen, url, token)).toList();
            return new Fencepost(new ClientState(services), null, label(), ownCodec());
        }

        private JsonCodec ownCodec() {
            return gson == null && objectMapper == null ? null : JsonCodec.of(gson, objectMapper);
        }

        private String label() {
            return client != null ? client : processName();
        }

        /** Returns null if the host name is unknown; listings then show the address. InetAddress could wait for DNS. */
        private static String processName() {
            String host;
            try (FileInputStream file = new FileInputStream("/proc/sys/kernel/hostname")) {
                host = new String(file.readAllBytes(), StandardCharsets.UTF_8).strip();
            } catch (IOException notLinux) {
                host = System.getenv().getOrDefault("HOSTNAME", System.getenv("COMPUTERNAME"));
            }
            return host == null ? null : host + " pid " + ProcessHandle.current().pid();
        }
    }
}
