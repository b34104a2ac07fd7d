package fencepost;

import com.google.gson.JsonObject;
import fencepost.Transport.Request;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/**
 * Renews one lease, and reports its loss at the deadline at the latest, whatever the network does. Timers and finished
 * renewals call {@link #tick}, which checks the deadline, hands a due renewal to the client's {@link RenewalQueue}, and
 * sets the next timer. Since requests run on other threads, one that hangs cannot delay the report.
 */
final class Watchdog {
    /** The pause after a failed request, and between renewals of a lease that would end with the service. */
    static final long RETRY_MS = 250;
    /** The holder learns of a loss this long before the store can free the lock, or a fifth of the TTL if less. */
    private static final long MAX_NOTICE_MS = 2000;
    /** Timers stand still while the machine sleeps, so a sweep makes all watchdogs read the clocks this often. */
    private static final long SWEEP_MS = 1000;
    /** Near {@code maxHold} each renewal grants less, and the pauses would shrink to nothing. */
    private static final long MIN_PAUSE_MS = 10;

    private static final Set<Watchdog> RUNNING = ConcurrentHashMap.newKeySet();
    private static final AtomicBoolean IS_SWEEP_DUE = new AtomicBoolean();

    private final Endpoint endpoint;
    /** The fields by which requests name the lease. */
    private final JsonObject identity;
    private final long noticeMs;
    private final Runnable renewal = this::renewAtTurn;

    // The monitor guards these. Nothing may block within it, since the timer's thread serves all leases.
    private Grant grant;
    /** The grant's age at which the next renewal is due, or at which one that is in the queue leaves it. */
    private long renewAtMs;
    /** Null unless the watchdog runs. It is called within the monitor, so never after {@link #stop}. */
    private Consumer<LeaseLostException> listener;
    private FencepostException lastError;
    private LeaseLostException loss;
    private Future<?> timer;
    /** Whether a renewal is in the queue or on its way. */
    private boolean isRenewing;

    Watchdog(Endpoint endpoint, JsonObject identity, Grant grant) {
        this.endpoint = endpoint;
        this.identity = identity;
        this.noticeMs = Math.min(grant.validityMs() / 5, MAX_NOTICE_MS);
        this.grant = grant;
    }

    /** Starts the renewals. A grant counts from its request, so after a long wait, a renewal must confirm it first. */
    void start(Consumer<LeaseLostException> onLoss) throws InterruptedException {
        Grant confirmed = grant.ageMs() > grant.validityMs() / 3
                ? Grant.parse(endpoint.failOver(() -> endpoint.post("renew", identity, Transport.TIMEOUT_MS)))
                : grant;
        synchronized (this) {
            accept(confirmed);
            if (remainingMs() == 0) {
                throw lossBecause("the reply arrived after its deadline");
            }
            listener = onLoss;
            RUNNING.add(this);
            tick();
        }
        scheduleSweep();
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
        tick();
    }

    /** Ends the renewals, and reports that as a loss. */
    synchronized void giveUp(String reason) {
        lose(lossBecause(reason));
        tick();
    }

    /** Returns the loss, or null. It reads the clocks, since no timer has run yet just after a pause. */
    synchronized LeaseLostException poll() {
        if (listener != null && remainingMs() == 0) {
            String reason = lastError != null
                    ? lastError.getMessage()
                    : "a reply was slow, the process was paused, or maxHold is over";
            lose(lossBecause("it was not extended in time (" + reason + ")"));
        }
        // A new one each time: try-with-resources cannot suppress an exception with itself.
        return loss == null ? null : new LeaseLostException(loss.getMessage(), loss.getCause());
    }

    synchronized long remainingMs() {
        return loss != null ? 0 : Math.max(0, grant.validityMs() - noticeMs - grant.ageMs());
    }

    private static void scheduleSweep() {
        if (!IS_SWEEP_DUE.getAndSet(true)) {
            Background.schedule(SWEEP_MS, () -> {
                IS_SWEEP_DUE.set(false);
                if (!RUNNING.isEmpty()) {
                    scheduleSweep();
                    RUNNING.forEach(Watchdog::tick);
                }
            });
        }
    }

    private synchronized void tick() {
        if (timer != null) {
            timer.cancel(false);
            timer = null;
        }
        if (listener == null || poll() != null) {
            RUNNING.remove(this);
            return;
        }
        if (grant.ageMs() >= renewAtMs) {
            enqueueOrOvertake();
        }
        // A later sweep sets the timer for what is further away, so most short holds never need one.
        long pauseMs = Math.min(renewAtMs - grant.ageMs(), remainingMs());
        if (pauseMs < 2 * SWEEP_MS) {
            timer = Background.schedule(pauseMs, this::tick);
        }
    }

    /**
     * Queues a renewal. If a quarter of the lease's remaining time passes before it gets a thread, a second call takes
     * it out and sends it without one, so that renewals which hang cannot cost this lease (R1). That call comes at once
     * if renewals are how the holder learns that the service died, or if the service is shared, since the time may then
     * be needed for a slow network or a restart.
     */
    private void enqueueOrOvertake() {
        RenewalQueue queue = endpoint.transport.renewals;
        renewAtMs = Long.MAX_VALUE;
        if (!isRenewing) {
            isRenewing = true;
            if (queue.add(renewal)) {
                boolean mayWait = !grant.endsWithService() && endpoint.service() instanceof PrivateService;
                renewAtMs = grant.ageMs() + (mayWait ? remainingMs() / 4 : 0);
            }
        } else if (queue.remove(renewal)) {
            Background.overtake(0, () -> endpoint.sendWithoutThread(renewalRequest(), this::renew));
        }
    }

    private void renewAtTurn() {
        synchronized (this) {
            if (listener == null) {
                return;
            }
        }
        renew(() -> endpoint.send(renewalRequest()));
    }

    private Request renewalRequest() {
        // If this connection is dead, there is time left to try another one.
        return endpoint.request("renew", identity, Math.min(remainingMs() / 2 + RETRY_MS, Transport.TIMEOUT_MS), null);
    }

    private void renew(Endpoint.Attempt attempt) {
        try {
            accept(Grant.parse(attempt.send()));
        } catch (FencepostException error) {
            recordFailure(error);
        } catch (InterruptedException interrupted) {
            recordFailure(new UnavailableException("unavailable", "the renewal was interrupted", interrupted));
        }
        tick();
    }

    private synchronized void accept(Grant renewed) {
        poll(); // a late reply revives no lease
        long pauseMs = Math.max(renewed.validityMs() / 3, MIN_PAUSE_MS);
        grant = renewed;
        isRenewing = false;
        lastError = null;
        renewAtMs = renewed.endsWithService() ? Math.min(pauseMs, RETRY_MS) : pauseMs;
    }

    private synchronized void recordFailure(FencepostException error) {
        lastError = error;
        isRenewing = false;
        renewAtMs = grant.ageMs() + RETRY_MS;
        if (error instanceof LeaseLostException lost) {
            lose(lost);
        } else if (grant.endsWithService() && error.code().equals("unreachable")) {
            lose(lossBecause("it ends with the service (" + error.getMessage() + ")"));
        }
    }

    private LeaseLostException lossBecause(String reason) {
        String message = "the lease of " + endpoint.name() + " is lost: " + reason;
        return new LeaseLostException(message + "; stop the work that the lock protects", lastError);
    }

    private void lose(LeaseLostException lost) {
        if (listener != null) {
            loss = lost;
            listener.accept(lost);
            listener = null;
        }
    }
}
