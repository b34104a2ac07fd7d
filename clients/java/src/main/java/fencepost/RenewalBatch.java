package fencepost;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import fencepost.Transport.Reply;
import fencepost.Transport.Request;
import java.net.SocketTimeoutException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;

/** One request that renews many leases. Each of them has an outcome of its own in the reply. */
final class RenewalBatch {
    static final String PATH = "leases/renew";

    /** The service's limit. */
    private static final int MAX_NAMES = 1000;
    /** A proxy that lets the largest result of {@code once} pass also accepts such a batch. */
    private static final int MAX_BYTES = 200_000;

    private final Transport transport;
    private final int serviceIndex;
    private final long timeoutMs;
    private final List<Watchdog> watchdogs = new ArrayList<>();
    private int names;
    private int bytes;

    private record Due(Watchdog watchdog, int serviceIndex, long timeoutMs) {}

    private RenewalBatch(Transport transport, int serviceIndex, long timeoutMs) {
        this.transport = transport;
        this.serviceIndex = serviceIndex;
        this.timeoutMs = timeoutMs;
    }

    /** Returns as few batches as the limits allow, each for one service. */
    static List<RenewalBatch> split(List<Watchdog> watchdogs) {
        List<Due> sorted = new ArrayList<>();
        for (Watchdog watchdog : watchdogs) {
            sorted.add(new Due(watchdog, watchdog.endpoint.serviceIndex(), watchdog.timeoutMs()));
        }
        sorted.sort(Comparator.comparingInt(Due::serviceIndex).thenComparingLong(Due::timeoutMs));

        List<RenewalBatch> batches = new ArrayList<>();
        RenewalBatch batch = null;
        for (Due due : sorted) {
            if (batch == null || !batch.admits(due)) {
                batch = new RenewalBatch(due.watchdog().endpoint.transport, due.serviceIndex(), due.timeoutMs());
                batches.add(batch);
            }
            batch.add(due.watchdog());
        }
        return batches;
    }

    /** Renews leases that one call has just got, at any service that can. Throws unless it has renewed them all. */
    static void confirm(Endpoint endpoint, List<Watchdog> watchdogs) throws InterruptedException {
        endpoint.failOver(() -> {
            RenewalBatch batch = new RenewalBatch(endpoint.transport, endpoint.serviceIndex(), Transport.TIMEOUT_MS);
            watchdogs.forEach(batch::add);
            return endpoint.moveOnAtFailure(batch.serviceIndex, () -> {
                Reply reply = batch.send();
                for (int place = 0; place < watchdogs.size(); place++) {
                    watchdogs.get(place).accept(batch.outcome(reply, place));
                }
                return reply;
            });
        });
    }

    /** Sends the request, and tells each watchdog its outcome. */
    void renew() {
        try {
            Reply reply = send();
            for (int place = 0; place < watchdogs.size(); place++) {
                int own = place;
                watchdogs.get(place).endRenewal(serviceIndex, () -> outcome(reply, own));
            }
        } catch (FencepostException | InterruptedException error) {
            for (Watchdog watchdog : watchdogs) {
                watchdog.endRenewal(serviceIndex, () -> {
                    throw error;
                });
            }
        }
    }

    /** The batch has the shortest timeout of its leases, so one that is about to end must not hurry the others. */
    private boolean admits(Due due) {
        Watchdog.Entry entry = due.watchdog().entry();
        boolean hasRoom = names + entry.names() <= MAX_NAMES && bytes + entry.bytes() <= MAX_BYTES;
        return hasRoom && due.serviceIndex() == serviceIndex && due.timeoutMs() <= 2 * timeoutMs;
    }

    private void add(Watchdog watchdog) {
        watchdogs.add(watchdog);
        names += watchdog.entry().names();
        bytes += watchdog.entry().bytes();
    }

    private Reply send() throws InterruptedException {
        JsonArray leases = new JsonArray();
        watchdogs.forEach(watchdog -> leases.add(watchdog.entry().fields()));
        JsonObject fields = new JsonObject();
        fields.addProperty("within", withinMs() + "ms");
        fields.add("leases", leases);

        Request request = new Request(PATH, null, fields, timeoutMs, null);
        Reply reply = transport.send(transport.services.get(serviceIndex), request);
        if (reply.body().get("leases") instanceof JsonArray outcomes && outcomes.size() == leases.size()) {
            return reply;
        }
        throw Grant.unexpected();
    }

    /** The service then replies without the leases that are still not done, so they cost the others nothing (R1). */
    private long withinMs() {
        return timeoutMs * 7 / 8;
    }

    /** Returns the part of the reply that is about one lease, or throws its problem. */
    private Reply outcome(Reply reply, int place) {
        if (reply.body().getAsJsonArray("leases").get(place) instanceof JsonObject outcome) {
            if (outcome.get("problem") instanceof JsonObject problem && Transport.isProblem(problem)) {
                FencepostException error = Transport.exceptionFor(problem, null);
                // As a timeout, this does not replace the exact reason that the store may have given earlier.
                boolean isCutShort = error.code().equals("unavailable") && reply.sent().elapsedMs() >= withinMs();
                throw isCutShort
                        ? new UnavailableException(error.code(), error.getMessage(), new SocketTimeoutException())
                        : error;
            }
            if (outcome.get("remaining_ms") instanceof JsonPrimitive remaining && remaining.isNumber()) {
                return new Reply(outcome, reply.sent());
            }
        }
        throw Grant.unexpected();
    }
}
