package fencepost;

import com.google.gson.JsonObject;
import fencepost.Transport.Reply;

/** Tells the service that a lease has ended. The caller waits a few seconds, and the rest happens in the background. */
final class Release {
    /** A release only saves others the wait for the TTL, so it does not hold the caller up for long. */
    private static final long TIMEOUT_MS = 5000;
    /**
     * If another release has given up within the last {@link #RECENTLY_MS}, this one makes a single short attempt.
     * Otherwise the waits of nested blocks would add up to more than Docker allows for a stop.
     */
    private static final long SHORT_TIMEOUT_MS = 500;
    private static final long RECENTLY_MS = 2000;
    private static final long BACKGROUND_PAUSE_MS = 2000;

    private final Endpoint endpoint;
    private final String operation;
    private final JsonObject fields;
    private final Lease lease;
    /** A run without a recorded end counts as failed, so it always gets the full wait. */
    private final boolean isRun;
    private final Stopwatch began = new Stopwatch();
    private long attemptTimeoutMs;
    /** Whether an attempt had an unknown outcome. A later one that finds the lease gone then proves no loss. */
    private boolean mayHaveReleased;

    Release(Endpoint endpoint, String operation, JsonObject fields, Lease lease) {
        this.endpoint = endpoint;
        this.operation = operation;
        this.fields = fields;
        this.lease = lease;
        this.isRun = operation.equals("finish");
    }

    void send(boolean isLost) {
        boolean isShort = !isRun && hasGivenUpRecently(endpoint.transport);
        boolean isWorthWaiting = isRun || !isLost;
        attemptTimeoutMs = isShort ? SHORT_TIMEOUT_MS : TIMEOUT_MS;
        try {
            endpoint.sendDespiteInterrupts(
                    isWorthWaiting && !isShort ? TIMEOUT_MS : 0,
                    error -> attemptTimeoutMs = Math.max(TIMEOUT_MS - began.elapsedMs(), SHORT_TIMEOUT_MS),
                    this::attempt);
        } catch (UnavailableException error) {
            if (isShort || began.elapsedMs() >= TIMEOUT_MS) {
                endpoint.transport.sinceReleaseGaveUp = new Stopwatch();
            }
            // The service tries to end a run for longer than the caller waits, so the store's error may come later.
            boolean isReasonKnown = !isRun || error.isFromStore();
            repeatInBackground(isLost, isReasonKnown);
            throw error;
        } catch (LeaseLostException error) {
            // The renewals have ended with the work, so a lease that runs out before its release arrives is no loss.
            // The service accepts the end of a run even then, so it rejects that only after a real loss.
            boolean mayHaveRunOut = !isRun && lease.remainingMs() == 0;
            if (!mayHaveReleased && !mayHaveRunOut) {
                throw error;
            }
        }
    }

    static void warnOfFailure(String name, FencepostException error) {
        Log.warn(name + " may stay locked until its TTL is over: " + error.getMessage());
    }

    static boolean hasGivenUpRecently(Transport transport) {
        Stopwatch sinceGaveUp = transport.sinceReleaseGaveUp;
        return sinceGaveUp != null && sinceGaveUp.elapsedMs() < RECENTLY_MS;
    }

    private Reply attempt() throws InterruptedException {
        try {
            return endpoint.post(operation, fields, attemptTimeoutMs);
        } catch (UnavailableException | InterruptedException error) {
            mayHaveReleased |= Transport.hasUnknownOutcome(error);
            throw error;
        }
    }

    /**
     * Repeats the release for a whole TTL, unless the JVM ends first. Even a lost lease can last that long, since a
     * renewal may only have lost its reply. Unless {@code isReasonKnown}, this logs the store's error.
     */
    private void repeatInBackground(boolean isLost, boolean isReasonKnown) {
        long limitMs = isRun ? Transport.STORE_TIMEOUT_MS : TIMEOUT_MS;
        Background.schedule(BACKGROUND_PAUSE_MS, () -> endpoint.state.releases.add(() -> {
            try {
                endpoint.failOver(() -> endpoint.post(operation, fields, limitMs));
            } catch (UnavailableException error) {
                if (error.isFromStore() && !isReasonKnown) {
                    warnOfFailure(endpoint.name(), error);
                }
                if (began.elapsedMs() < lease.watchdog().longestValidityMs()) {
                    repeatInBackground(isLost, isReasonKnown || error.isFromStore());
                }
            } catch (FencepostException | InterruptedException error) {
                if (isRun && error instanceof LeaseLostException && !isLost) {
                    Log.warn("a run of " + endpoint.name() + " may have been taken over: " + error.getMessage());
                }
            }
        }));
    }
}
