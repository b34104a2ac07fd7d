package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import fencepost.Transport.Reply;
import java.util.function.Consumer;

/**
 * Knows when one lease is due for a renewal, and reports its loss at the deadline at the latest, whatever the network
 * does. The client's {@link Renewals} call it at those times, and a {@link RenewalBatch} brings it each outcome.
 */
final class Watchdog {
    /** The pause after a failed request, and between renewals of a lease that would end with the service. */
    static final long RETRY_MS = 250;
    /** Near {@code maxHold} each renewal grants less, and the pauses would shrink to nothing. */
    private static final long MIN_PAUSE_MS = 10;

    final Endpoint endpoint;

    /** How messages name the lease. */
    private final String name;
    /** The fields by which requests name the lease. */
    private final JsonObject identity;
    private final long noticeMs;
    /** Null until the first renewal, which most leases never need. */
    private volatile Entry entry;

    // The monitor guards these. Nothing may block within it, since the timer's thread serves all leases.
    private Grant grant;
    private long longestValidityMs;
    /** The grant's age at which the next renewal is due. It is out of reach while a renewal is on its way. */
    private long renewAtMs;
    /** How much earlier that renewal may join the batch of another lease. */
    private long leewayMs;
    /** Null unless the watchdog runs. It is called within the monitor, so never after {@link #stop}. */
    private Consumer<LeaseLostException> listener;
    private FencepostException lastError;
    private LeaseLostException loss;
    private boolean hasRunOut;

    /** How a batch names the lease, and how much of its limits that uses. */
    record Entry(JsonObject fields, int names, int bytes) {}

    Watchdog(Endpoint endpoint, String name, JsonObject identity, Grant grant) {
        this.endpoint = endpoint;
        this.name = name;
        this.identity = identity;
        this.noticeMs = grant.noticeMs();
        this.grant = grant;
        this.longestValidityMs = grant.validityMs();
    }

    /** Returns the name of the lock, or of the first one if the lease has several. */
    String lock() {
        return identity.get("locks") instanceof JsonArray locks ? locks.get(0).getAsString() : endpoint.lock();
    }

    synchronized Grant grant() {
        return grant;
    }

    /** Returns the most that the service has granted at a time, which is about the TTL. */
    synchronized long longestValidityMs() {
        return longestValidityMs;
    }

    /** A grant counts from its request, so after a long wait, a renewal must confirm it before {@link #start}. */
    synchronized boolean needsConfirmation() {
        return grant.ageMs() > grant.validityMs() / 3;
    }

    /** Starts the renewals. */
    synchronized void start(Consumer<LeaseLostException> onLoss) {
        if (remainingMs() == 0) {
            throw lossBecause("the reply arrived after its deadline");
        }
        listener = onLoss;
        planRenewal();
        endpoint.state.renewals.add(this);
    }

    /** The renewals go on, but the holder no longer learns of a loss. */
    synchronized void mute() {
        if (listener != null) {
            listener = lost -> {};
        }
    }

    /** Ends the renewals. A deadline that passes from now on is no loss. */
    synchronized void stop() {
        poll();
        listener = null;
        endpoint.state.renewals.remove(this);
    }

    /** Ends the renewals, and reports that as a loss. */
    synchronized void giveUp(String reason) {
        lose(lossBecause(reason));
    }

    /** Returns the loss, or null. It reads the clocks, since no timer has run yet just after a pause. */
    synchronized LeaseLostException poll() {
        if (listener != null && remainingMs() == 0) {
            String reason = lastError != null
                    ? lastError.getMessage()
                    : "a reply was slow, the process was paused, or maxHold is over";
            hasRunOut = true;
            lose(lossBecause("it was not extended in time (" + reason + ")"));
        }
        // A new one each time: try-with-resources cannot suppress an exception with itself.
        return loss == null ? null : new LeaseLostException(loss.getMessage(), loss.getCause());
    }

    /** Whether the lease was lost at its deadline, rather than taken away before. */
    synchronized boolean hasRunOut() {
        return hasRunOut;
    }

    synchronized long remainingMs() {
        return loss != null ? 0 : Math.max(0, grant.validityMs() - noticeMs - grant.ageMs());
    }

    /** Checks the deadline, and returns the time until it or the next renewal, whichever comes first. */
    synchronized long pauseMs() {
        long ageMs = grant.ageMs();
        long deadlineMs = grant.validityMs() - noticeMs;
        if (ageMs >= deadlineMs) {
            poll();
        }
        return listener == null ? Long.MAX_VALUE : Math.min(renewAtMs, deadlineMs) - ageMs;
    }

    /** If this returns true, the caller must renew the lease, and call {@link #endRenewal}. */
    synchronized boolean beginRenewalIfNearlyDue() {
        if (listener == null || grant.ageMs() < renewAtMs - leewayMs) {
            return false;
        }
        renewAtMs = Long.MAX_VALUE;
        return true;
    }

    /** Returns how long a renewal may take. If its connection is dead, there is then time left to try another one. */
    long timeoutMs() {
        return Math.min(remainingMs() / 2 + RETRY_MS, Transport.TIMEOUT_MS);
    }

    Entry entry() {
        if (entry == null) {
            JsonObject fields = endpoint.withName(identity);
            int names = fields.get("locks") instanceof JsonArray locks ? locks.size() : 1;
            entry = new Entry(fields, names, fields.toString().getBytes(UTF_8).length);
        }
        return entry;
    }

    /** {@code outcome} returns what the service with this index has replied about the lease, or throws the failure. */
    void endRenewal(int serviceIndex, Endpoint.Attempt outcome) {
        try {
            accept(endpoint.moveOnAtFailure(serviceIndex, outcome));
        } catch (FencepostException error) {
            recordFailure(error);
        } catch (InterruptedException interrupted) {
            recordFailure(new UnavailableException("unavailable", "the renewal was interrupted", interrupted));
        }
        endpoint.state.renewals.sweepWithin(pauseMs());
    }

    synchronized void accept(Reply renewed) {
        poll(); // a late reply revives no lease
        grant = grant.renewedBy(renewed);
        longestValidityMs = Math.max(longestValidityMs, grant.validityMs());
        lastError = null;
        planRenewal();
    }

    private void planRenewal() {
        long pauseMs = Math.max(grant.validityMs() / 3, MIN_PAUSE_MS);
        renewAtMs = grant.endsWithService() ? Math.min(pauseMs, RETRY_MS) : pauseMs;
        leewayMs = renewAtMs / 4;
    }

    private synchronized void recordFailure(FencepostException error) {
        lastError = error;
        renewAtMs = grant.ageMs() + RETRY_MS;
        leewayMs = RETRY_MS / 4;
        if (error instanceof LeaseLostException lost) {
            poll(); // after a pause, the deadline has come first
            lose(lost);
        } else if (grant.endsWithService() && error.code().equals("unreachable")) {
            lose(lossBecause("it ends with the service (" + error.getMessage() + ")"));
        }
    }

    private LeaseLostException lossBecause(String reason) {
        String message = "the lease of " + name + " is lost: " + reason;
        return new LeaseLostException(message + "; stop the work that the lock protects", lastError);
    }

    private void lose(LeaseLostException lost) {
        if (listener != null) {
            loss = lost;
            endpoint.state.renewals.remove(this);
            listener.accept(lost);
            listener = null;
        }
    }
}
