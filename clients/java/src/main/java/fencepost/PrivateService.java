package fencepost;

import fencepost.ServiceProcess.Settings;
import fencepost.Transport.Request;
import java.io.IOException;
import java.net.ConnectException;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * A service that is a child of this JVM. If it dies, the next request starts another. Clients with the same settings
 * share one, since they would otherwise not exclude each other on a store in memory.
 */
final class PrivateService implements Service {
    /** A request can fail this long before the JVM learns that the service has died. */
    private static final long EXIT_NOTICE_MS = 100;
    /** The longest pause between two looks for a response that no thread waits for. */
    private static final long MAX_POLL_MS = 100;
    /** The services that have clients. Its monitor also guards {@link #clients} and {@link #keepsLeasesAtEnd}. */
    private static final Map<Settings, PrivateService> OPEN = new HashMap<>();

    private final Settings settings;
    private int clients;
    private boolean keepsLeasesAtEnd;

    // The monitor guards changes of these.
    private volatile CompletableFuture<ServiceProcess> started;
    private boolean hasEnded;

    private PrivateService(Settings settings) {
        this.settings = settings;
        this.keepsLeasesAtEnd = Boolean.FALSE.equals(settings.takeover());
    }

    /** Returns a running service, which the caller must {@link #leave}. */
    static PrivateService join(Settings settings) {
        PrivateService service;
        synchronized (OPEN) {
            service = OPEN.computeIfAbsent(settings, PrivateService::new);
            service.clients++;
        }
        CompletableFuture<ServiceProcess> start = service.startIfNeeded();
        Throwable error = start.handle((process, failure) -> failure).join();
        if (error != null) {
            service.leave(true);
            throw ownCopy(error.getCause());
        }
        return service;
    }

    /** Ends the service if this was its last client. Unless {@code isIdle}, work still runs, so its locks must stay. */
    void leave(boolean isIdle) {
        synchronized (OPEN) {
            keepsLeasesAtEnd |= !isIdle;
            if (--clients > 0) {
                return;
            }
            OPEN.remove(settings);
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

    @Override
    public Response send(Request request, byte[] body) throws IOException, InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        ServiceProcess process = awaitProcess(request.timeoutMs());
        try {
            PrivateConnection connection = begin(process, request, body);
            if (request.id() == null) {
                return awaitOrClose(process, connection);
            }
            // This request can bring a grant, so after an interrupt, another thread has to read its response.
            if (Background.wouldOccupyCarrier()) {
                return Service.onAnotherThread(() -> awaitOrClose(process, connection));
            }
            try {
                return await(process, connection);
            } catch (InterruptedException interrupted) {
                throw new Abandoned(Background.submitForCaller(() -> awaitOrClose(process, connection)));
            }
        } catch (IOException error) {
            process.diagnose(EXIT_NOTICE_MS);
            throw error;
        }
    }

    @Override
    public CompletableFuture<Response> sendWithoutThread(Request request, byte[] body) {
        CompletableFuture<Response> response = new CompletableFuture<>();
        try {
            ServiceProcess process = awaitProcess(0);
            try {
                poll(process, begin(process, request, body), response, 1);
            } catch (IOException error) {
                process.diagnose(0);
                throw error;
            }
        } catch (IOException | InterruptedException | FencepostException error) {
            response.completeExceptionally(error);
        }
        return response;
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

    private static PrivateConnection begin(ServiceProcess process, Request request, byte[] body) throws IOException {
        PrivateConnection connection = process.borrow();
        try {
            connection.begin(request, body);
            return connection;
        } catch (IOException error) {
            connection.close();
            throw error;
        }
    }

    /** Waits for the response, and returns the connection to the pool. An interrupt leaves the request open. */
    private static Response await(ServiceProcess process, PrivateConnection connection)
            throws IOException, InterruptedException {
        try {
            Response response = connection.await();
            process.giveBack(connection);
            return response;
        } catch (IOException error) {
            connection.close();
            throw error;
        }
    }

    /** Like {@link #await}, but an interrupt closes the connection. */
    private static Response awaitOrClose(ServiceProcess process, PrivateConnection connection)
            throws IOException, InterruptedException {
        try {
            return await(process, connection);
        } catch (InterruptedException interrupted) {
            connection.close();
            throw interrupted;
        }
    }

    private static void poll(
            ServiceProcess process, PrivateConnection connection, CompletableFuture<Response> response, long pauseMs) {
        try {
            Response arrived = connection.poll();
            if (arrived == null) {
                long nextMs = Math.min(2 * pauseMs, MAX_POLL_MS);
                Background.overtake(pauseMs, () -> poll(process, connection, response, nextMs));
            } else {
                process.giveBack(connection);
                response.complete(arrived);
            }
        } catch (IOException error) {
            connection.close();
            response.completeExceptionally(error);
        }
    }
}
