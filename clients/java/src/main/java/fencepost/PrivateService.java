package fencepost;

import fencepost.ServiceProcess.Settings;
import fencepost.Transport.Request;
import java.io.IOException;
import java.net.ConnectException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;

/**
 * A service that is a child of this JVM. If it dies, the next request starts another. Clients with the same settings
 * share one, since they would otherwise not exclude each other on a store in memory.
 */
final class PrivateService implements Service {
    /** A request can fail this long before the JVM learns that the service has died. */
    private static final long EXIT_NOTICE_MS = 100;
    /** The services that have clients. Its monitor also guards {@link #clients} and {@link #keepsLeasesAtEnd}. */
    private static final Map<List<Object>, PrivateService> OPEN = new HashMap<>();
    private static final AtomicLong LAST_REQUEST_ID = new AtomicLong();

    final StoreClock clock = new StoreClock();
    final Meter meter;

    private final Settings settings;
    private int clients;
    private boolean keepsLeasesAtEnd;

    // The monitor guards changes of these.
    private volatile CompletableFuture<ServiceProcess> started;
    private boolean hasEnded;

    private PrivateService(Settings settings) {
        this.settings = settings;
        this.meter = new Meter(settings.metricGroups());
        this.keepsLeasesAtEnd = Boolean.FALSE.equals(settings.takeover());
    }

    /** Returns a running service, which the caller must {@link #leave}. */
    static PrivateService join(Settings settings) {
        PrivateService service;
        synchronized (OPEN) {
            service = OPEN.computeIfAbsent(settings.key(), key -> new PrivateService(settings));
            service.clients++;
        }
        CompletableFuture<ServiceProcess> start = service.startIfNeeded();
        WarmUp.runOnce();
        Throwable error = start.handle((process, failure) -> failure).join();
        if (error != null) {
            service.leave(true);
            throw ownCopy(error.getCause());
        }
        return service;
    }

    /** Returns the services that have clients. */
    static List<PrivateService> open() {
        synchronized (OPEN) {
            return List.copyOf(OPEN.values());
        }
    }

    /** Ends the service if this was its last client. Unless {@code isIdle}, work still runs, so its locks must stay. */
    void leave(boolean isIdle) {
        synchronized (OPEN) {
            keepsLeasesAtEnd |= !isIdle;
            if (--clients > 0) {
                return;
            }
            OPEN.remove(settings.key());
        }
        synchronized (this) {
            hasEnded = true;
        }
        ServiceProcess process = started.exceptionally(neverStarted -> null).join();
        if (process != null) {
            process.end(keepsLeasesAtEnd ? "keep" : "release");
        }
    }

    @Override
    public String name() {
        return "the private service";
    }

    /** Only this JVM talks to the service, so a counter will do, which is cheaper than a random id. */
    @Override
    public String newRequestId() {
        return Long.toString(LAST_REQUEST_ID.incrementAndGet());
    }

    @Override
    public void awaitStart(long timeoutMs) throws IOException, InterruptedException {
        awaitProcess(timeoutMs);
    }

    @Override
    public Response send(Request request, byte[] body) throws IOException, InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        ServiceProcess process = awaitProcess(request.timeoutMs());
        try {
            PrivateConnection connection = process.connection();
            long id = request.id() == null ? LAST_REQUEST_ID.incrementAndGet() : Long.parseLong(request.id());
            PrivateConnection.Call call = connection.begin(id, request, body);
            if (request.id() == null) {
                return awaitOrAbandon(connection, call);
            }
            try {
                return connection.await(call);
            } catch (InterruptedException interrupted) {
                // This request can bring a grant, so another thread has to read its response.
                throw new Abandoned(Background.submitForCaller(() -> awaitOrAbandon(connection, call)));
            }
        } catch (IOException error) {
            process.diagnose(EXIT_NOTICE_MS);
            throw error;
        }
    }

    @Override
    public void cancel(String requestId) {
        ServiceProcess process = started.exceptionally(neverStarted -> null).getNow(null);
        if (process != null) {
            process.cancel(Long.parseLong(requestId));
        }
    }

    private ServiceProcess awaitProcess(long timeoutMs) throws ConnectException, InterruptedException {
        CompletableFuture<ServiceProcess> start = started;
        try {
            return (isUsable(start) ? start : startIfNeeded()).get(timeoutMs, TimeUnit.MILLISECONDS);
        } catch (TimeoutException notYet) {
            throw new ConnectException("it is still starting");
        } catch (ExecutionException failed) {
            // The store was right when it was opened, so a later start may succeed whatever has failed now.
            throw new ConnectException("it has ended, and a new one has failed: " + failed.getCause().getMessage());
        }
    }

    private synchronized CompletableFuture<ServiceProcess> startIfNeeded() {
        if (hasEnded) {
            throw Activities.closed();
        }
        if (!isUsable(started)) {
            started = CompletableFuture.supplyAsync(() -> ServiceProcess.start(settings), Background::execute);
        }
        return started;
    }

    private static boolean isUsable(CompletableFuture<ServiceProcess> start) {
        return start != null && (!start.isDone() || !start.isCompletedExceptionally() && !start.join().isRetired());
    }

    /** Several callers can wait for one start, and each needs an exception with its own stack. */
    private static FencepostException ownCopy(Throwable error) {
        return error instanceof FencepostException known
                ? FencepostException.of(known.code(), known.getMessage())
                : new UnavailableException("unreachable", "cannot start the private service: " + error, error);
    }

    private static Response awaitOrAbandon(PrivateConnection connection, PrivateConnection.Call call)
            throws IOException, InterruptedException {
        try {
            return connection.await(call);
        } catch (InterruptedException interrupted) {
            connection.abandon(call);
            throw interrupted;
        }
    }
}
