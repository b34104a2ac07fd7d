package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParseException;
import com.google.gson.JsonParser;
import fencepost.Service.Response;
import java.io.IOException;
import java.net.ConnectException;
import java.net.SocketTimeoutException;
import java.net.http.HttpConnectTimeoutException;
import java.net.http.HttpTimeoutException;
import java.util.List;
import javax.net.ssl.SSLException;

/** Sends JSON to the services, and turns their errors into exceptions. */
final class Transport {
    /** How long the service has for a reply, beyond the wait timeout. */
    static final long TIMEOUT_MS = 10_000;
    /**
     * The service tries its store for 10 s when it reads or writes a result of {@code once}, or ends a run. Its last
     * attempt can take 3 s more, and only then does the reply tell what is wrong with the store.
     */
    static final long STORE_TIMEOUT_MS = 13_000;

    /** The service's limit. It closes the connection of a much longer request, which would look like an outage. */
    static final int MAX_BODY_BYTES = 260 * 1024;
    private static final int MAX_BATCH_BYTES = 2 * 1024 * 1024;
    private static final String PROBLEMS = "/problems/";

    final List<Service> services;
    /** The index of the service that new calls try first. */
    volatile int preferred;
    /** Whether a service or a proxy has ever accepted a connection. Until then, the URL may be wrong. */
    volatile boolean hasConnected;
    /** Whether one of them has ever replied. A server of another kind accepts connections too, but speaks no HTTP. */
    volatile boolean hasReplied;
    /** The time since a release gave up on the service. Null if a request has succeeded since then. */
    volatile Stopwatch sinceReleaseGaveUp;
    /** Whether the client has left its private service, which may go on for other clients. */
    volatile boolean isClosed;

    /** The stopwatch was started before the request was sent. */
    record Reply(JsonObject body, Stopwatch sent) {}

    /**
     * Without {@code fields}, the method is GET. {@code name} is the lock that it is about, if any. {@code id} is null,
     * or names the request for a cancellation.
     */
    record Request(String path, String name, JsonObject fields, long timeoutMs, String id) {}

    Transport(List<Service> services) {
        if (services.isEmpty()) {
            throw new InvalidRequestException("the list of URLs is empty; name at least one service");
        }
        this.services = services;
    }

    Reply send(Service service, Request request) throws InterruptedException {
        if (isClosed) {
            throw Activities.closed();
        }
        try {
            return read(service, request, service.send(request, encode(request)));
        } catch (IOException error) {
            throw unreachable(service, error);
        }
    }

    /** Returns how long the service has needed to start. */
    long awaitStart(Service service, long timeoutMs) throws InterruptedException {
        Stopwatch began = new Stopwatch();
        try {
            service.awaitStart(timeoutMs);
            return began.elapsedMs();
        } catch (IOException error) {
            throw unreachable(service, error);
        }
    }

    Reply read(Service service, Request request, Response response) {
        hasConnected = true;
        hasReplied = true;
        Reply reply = new Reply(decode(service, request, response), response.sent());
        sinceReleaseGaveUp = null;
        return reply;
    }

    /** Returns how many services to try. A private one is listed twice, but has no successor if it is only slow. */
    int servicesToTry(FencepostException error) {
        boolean isSlow = error.code().equals("unavailable") || isTimeout(error.getCause());
        return isSlow && services.get(0) instanceof PrivateService ? 1 : services.size();
    }

    /** Whether a request that has failed may have taken effect all the same. One that was refused has not. */
    static boolean hasUnknownOutcome(Exception error) {
        if (error instanceof FencepostException problem) {
            boolean isInDoubt = problem.code().equals("unreachable") || problem.code().equals("unavailable");
            return isInDoubt && !(problem.getCause() instanceof ConnectException);
        }
        return true;
    }

    /** Whether the client has stopped waiting for the reply to a request that it had sent. */
    static boolean isTimeout(Throwable cause) {
        return cause instanceof SocketTimeoutException
                || cause instanceof HttpTimeoutException && !(cause instanceof HttpConnectTimeoutException);
    }

    /** Whether a request could have this value at all. */
    static boolean fits(JsonElement value) {
        return value.toString().getBytes(UTF_8).length < MAX_BODY_BYTES;
    }

    static FencepostException tooLarge(int limit) {
        return FencepostException.of("too-large", "the request has more than " + limit + " bytes; use a shorter value");
    }

    static boolean isProblem(JsonObject body) {
        return text(body, "type").startsWith(PROBLEMS);
    }

    /** {@code name} is the lock that was busy, unless the problem names one of several. */
    static FencepostException exceptionFor(JsonObject problem, String name) {
        String code = text(problem, "type").substring(PROBLEMS.length());
        if (code.equals("busy")) {
            Holder holder = problem.get("holder") instanceof JsonObject party ? Holder.parse(party) : null;
            String lock = problem.has("lock") ? text(problem, "lock") : name;
            return new BusyException(text(problem, "detail"), lock, holder);
        }
        if (code.equals("lost")) {
            return new LeaseLostException(text(problem, "detail"), null, text(problem, "reason"));
        }
        return code.equals("invalid") && text(problem, "field").equals("name")
                ? InvalidRequestException.aboutName(text(problem, "detail"))
                : FencepostException.of(code, text(problem, "detail"));
    }

    private UnavailableException unreachable(Service service, Throwable error) {
        if (!mayBeWrongUrl(error)) {
            hasConnected = true;
        }
        String hint = isTimeout(error) ? "; it may be waiting for its store" : "";
        return new UnavailableException("unreachable", "no reply from " + service.name() + ": " + error + hint, error);
    }

    private static byte[] encode(Request request) {
        if (request.fields() == null) {
            return null;
        }
        int limit = request.path().startsWith("leases/") ? MAX_BATCH_BYTES : MAX_BODY_BYTES;
        byte[] body = LimitedText.of(request.fields(), limit).getBytes(UTF_8);
        if (body.length > limit) {
            throw tooLarge(limit);
        }
        return body;
    }

    private static boolean mayBeWrongUrl(Throwable error) {
        return error instanceof ConnectException
                || error instanceof HttpTimeoutException
                || error instanceof SSLException
                || error.getCause() != null && mayBeWrongUrl(error.getCause());
    }

    private static JsonObject decode(Service service, Request request, Response response) {
        int status = response.status();
        JsonObject body = status == 204 ? new JsonObject() : parseObject(response.text());
        if (body != null && status < 300) {
            return body;
        }
        if (body != null && isProblem(body)) {
            boolean isOutdated = Protocol.isFromOlderService(text(body, "type"), text(body, "field"));
            throw isOutdated ? Protocol.outdated(service) : exceptionFor(body, request.name());
        }

        // A caller can repeat other calls after a proxy's timeout or rate limit, but the result of once would be lost.
        boolean isTemporary = status >= 500 || (status == 408 || status == 429) && request.path().contains("/-/keep");
        throw FencepostException.of(
                isTemporary ? "unreachable" : "unexpected",
                "the reply from " + service.name() + " has status " + status
                        + " and is not Fencepost's; check the URL, the proxy and the service");
    }

    private static JsonObject parseObject(String text) {
        try {
            JsonElement value = JsonParser.parseString(text);
            return value.isJsonObject() ? value.getAsJsonObject() : null;
        } catch (JsonParseException notJson) {
            return null;
        }
    }

    private static String text(JsonObject object, String field) {
        return object.has(field) && object.get(field).isJsonPrimitive() ? object.get(field).getAsString() : "";
    }
}
