package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import fencepost.Transport.Reply;
import fencepost.Transport.Request;
import java.net.URLEncoder;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

/** Requests about one lock, election, key or job. They go to one service until it fails, and then to the next. */
final class Endpoint {
    /** The service's limit. It closes the connection for a much longer name, which would look like an outage. */
    private static final int MAX_NAME_BYTES = 512;
    private static final String SEVERAL = "leases";

    final ClientState state;
    final Transport transport;

    private final String collection;
    private final String name;
    private volatile int index;
    /** Why the store has failed, if that was the latest reply. */
    private volatile String storeProblem;

    /** One request. */
    interface Attempt {
        Reply send() throws InterruptedException;
    }

    Endpoint(ClientState state, String collection, String name) {
        if (!collection.equals(SEVERAL)) {
            checkName(name);
        }
        this.state = state;
        this.transport = state.transport;
        this.collection = collection;
        this.name = name;
        this.index = transport.preferred;
    }

    /** For requests that name their locks in the body. {@code description} is only for messages. */
    static Endpoint ofSeveral(ClientState state, String description) {
        return new Endpoint(state, SEVERAL, description);
    }

    static void checkName(String name) {
        // No character has less than a byte, so a huge name is refused without a copy.
        if (name.length() > MAX_NAME_BYTES || name.getBytes(UTF_8).length > MAX_NAME_BYTES) {
            throw InvalidRequestException.aboutName("the name is too long; the limit is " + MAX_NAME_BYTES + " bytes");
        }
        if (!UTF_8.newEncoder().canEncode(name)) {
            throw InvalidRequestException.aboutName(
                    "the name is not valid Unicode, because it has an unpaired surrogate");
        }
    }

    String name() {
        return name;
    }

    /** Returns the name of the lock behind this endpoint. */
    String lock() {
        return collection.equals("once") ? "once/".concat(name) : name;
    }

    /** Returns the service that gets the next request. */
    Service service() {
        return transport.services.get(index);
    }

    int serviceIndex() {
        return index;
    }

    /** Returns a lease's fields as a batch needs them, whose path names no lock. */
    JsonObject withName(JsonObject identity) {
        JsonObject fields = identity.deepCopy();
        if (collection.equals("elections")) {
            fields.addProperty("election", name);
        } else if (collection.equals("once")) {
            fields.addProperty("once", name);
        } else if (!collection.equals(SEVERAL)) { // a job's lease is that of its lock
            JsonArray locks = new JsonArray(1);
            locks.add(name);
            fields.add("locks", locks);
        }
        return fields;
    }

    Reply get() throws InterruptedException {
        return failOver(() -> send(new Request(path(""), name, null, Transport.TIMEOUT_MS, null)));
    }

    /** Throws if the services are older than this client. It takes nothing, since it renews an empty list of leases. */
    void checkProtocol() throws InterruptedException {
        JsonObject fields = new JsonObject();
        fields.add("leases", new JsonArray());
        failOver(() -> send(new Request(Protocol.addTo(RenewalBatch.PATH), name, fields, Transport.TIMEOUT_MS, null)));
    }

    Reply post(String operation, JsonObject fields, long timeoutMs) throws InterruptedException {
        return send(new Request(path("/" + operation), name, fields, timeoutMs, null));
    }

    /** Returns a request that can begin a lease or a job, so that an older service must refuse it. */
    Request requestToBegin(String operation, JsonObject fields, long timeoutMs, String id) {
        String path = path("/" + operation);
        boolean needsCheck = service() instanceof SharedService;
        return new Request(needsCheck ? Protocol.addTo(path) : path, name, fields, timeoutMs, id);
    }

    Reply send(Request request) throws InterruptedException {
        int tried = index;
        return moveOnAtFailure(tried, () -> transport.send(transport.services.get(tried), request));
    }

    /** Repeats {@code attempt} at once with each other service. */
    Reply failOver(Attempt attempt) throws InterruptedException {
        for (int count = 1; ; count++) {
            try {
                return attempt.send();
            } catch (FencepostException error) {
                if (!anotherServiceMayHelp(error) || count >= transport.servicesToTry(error)) {
                    throw error;
                }
            }
        }
    }

    /**
     * Sends a request even if the thread is interrupted, as a cancelled task is, and keeps the interrupt. Repeats the
     * request for up to {@code limitMs} while all services are unavailable.
     */
    Reply sendDespiteInterrupts(long limitMs, Consumer<UnavailableException> beforePause, Attempt attempt) {
        Stopwatch began = new Stopwatch();
        boolean interrupted = Thread.interrupted();
        try {
            int pauses = 0;
            for (long pauseMs = 0; ; ) {
                try {
                    TimeUnit.MILLISECONDS.sleep(pauseMs);
                    return failOver(attempt);
                } catch (InterruptedException meanwhile) {
                    interrupted = true;
                    pauseMs = 0;
                } catch (UnavailableException error) {
                    if (began.elapsedMs() >= limitMs) {
                        throw error;
                    }
                    beforePause.accept(error);
                    pauseMs = backoffMs(pauses++);
                }
            }
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    /**
     * Returns the pause after {@code pauses} earlier ones, up to twice {@code RETRY_MS}. The first are short, because a
     * load balancer may send the next attempt to a service that is well.
     */
    static long backoffMs(int pauses) {
        long leastMs = (long) Math.min(10 * Math.pow(2, pauses), Watchdog.RETRY_MS);
        return ThreadLocalRandom.current().nextLong(leastMs, 2 * leastMs);
    }

    /** Makes an attempt at the service with the index {@code tried}, and chooses the next one if that has failed. */
    Reply moveOnAtFailure(int tried, Attempt attempt) throws InterruptedException {
        try {
            Reply reply = attempt.send();
            storeProblem = null;
            return reply;
        } catch (FencepostException error) {
            if (anotherServiceMayHelp(error)) {
                index = (tried + 1) % transport.services.size();
            }
            if (error instanceof UnavailableException) {
                transport.preferred = index;
            }
            throw withStoreProblem(error);
        }
    }

    /** The last attempt of a series often ends before a hanging store has failed again, and would blame the service. */
    private FencepostException withStoreProblem(FencepostException error) {
        String known = storeProblem;
        if (!Transport.isTimeout(error.getCause())) {
            storeProblem = error.code().equals("unavailable") ? error.getMessage() : null;
        } else if (known != null) {
            return new UnavailableException(error.code(), known + "; a retry timed out", error.getCause());
        }
        return error;
    }

    private String path(String suffix) {
        // In the path, a proxy could change the name.
        return collection.equals(SEVERAL)
                ? collection + suffix
                : collection + "/-" + suffix + "?name=" + URLEncoder.encode(name, UTF_8);
    }

    /** On ZooKeeper, only the granting service renews a lease, and the others answer {@code unsupported}. */
    private static boolean anotherServiceMayHelp(FencepostException error) {
        return error instanceof UnavailableException || error.code().equals("unsupported");
    }
}
