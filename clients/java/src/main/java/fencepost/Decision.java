package fencepost;

import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;

/**
 * What a host does about the latest tick, decided from the service's reply and from what the host remembers. The
 * service has already applied the rules that need the store, which are in crates/fencepost/src/scheduler/decision.rs.
 *
 * @param tick the tick for which the host then calls {@code begin}
 * @param afterMs how long the host sleeps first; negative if that time has already passed
 */
record Decision(Kind kind, long tick, long afterMs) {
    /** The pause before a host asks again for a tick that it did not get to run. */
    private static final long ASK_AGAIN_MS = 1000;
    /** After its own failed run, a host asks this long after each tick, but at most a quarter of the interval. */
    private static final long YIELD_MS = 1000;

    enum Kind {
        /** Call {@code begin} at once, since the host's own failed run may get another attempt. */
        RETRY,
        /** Call {@code begin} for the latest tick, which this host has not asked for yet. */
        RUN,
        /** Call {@code begin} for the latest tick again, to take over if the attempt before has no success. */
        STAND_BY,
        /** Ask the service again, because the latest tick is still undecided. */
        WAIT,
        /** Leave the latest tick alone, and call {@code begin} for the next one. */
        SKIP
    }

    /** How a host's latest run has ended. It has {@code JUST_FAILED} until the host has decided once more. */
    enum LastRun { NONE, SUCCEEDED, JUST_FAILED, FAILED }

    /** Whether a host started before or after the latest tick, or has had its chance and looks at it again. */
    enum Arrival { BEFORE, AFTER, AGAIN }

    /**
     * What a host knows without asking.
     *
     * @param handledTick the latest tick for which {@code begin} has replied
     * @param sinceRunMs the time since the latest run ended, unless there was none
     * @param waitMs how long a tick may wait for the run of an earlier one
     */
    record Host(long handledTick, long sinceStartMs, LastRun lastRun, long sinceRunMs, long waitMs) {}

    /**
     * The reply to {@code next}. The latest tick is {@code joinable} if it has begun, has no success and has attempts
     * left, {@code catch_up} lets a host that started after it run it, and {@code recheck_ms} says when to ask again.
     */
    record Next(JsonObject reply) {
        long number(String field, long otherwise) {
            return reply.get(field) instanceof JsonPrimitive value ? value.getAsLong() : otherwise;
        }

        boolean isSet(String field) {
            return reply.get(field) instanceof JsonPrimitive value && value.getAsBoolean();
        }

        long latestTick() {
            return number("latest_tick_unix_ms", Long.MIN_VALUE);
        }

        long ageMs() {
            return number("elapsed_ms", Long.MAX_VALUE);
        }
    }

    static Decision decide(Next next, Host host) {
        long remainingMs = next.reply().get("remaining_ms").getAsLong();
        // A host that has failed lets the others go first, or a broken host with an early timer would get every tick.
        boolean yields = host.lastRun() == LastRun.JUST_FAILED || host.lastRun() == LastRun.FAILED;
        long yieldMs = yields ? Math.min(YIELD_MS, next.ageMs() / 4 + remainingMs / 4) : 0;

        Kind kind = switch (arrivalOf(next, host)) {
            case BEFORE -> next.isSet("joinable") || isStillDue(next, host) ? Kind.RUN : leaveAlone(next);
            case AFTER -> next.isSet("joinable") || next.isSet("catch_up") ? Kind.RUN : leaveAlone(next);
            case AGAIN -> lookAgain(next, host);
        };
        return switch (kind) {
            case RETRY -> new Decision(kind, next.latestTick(), 0);
            case RUN -> new Decision(kind, next.latestTick(), yieldMs - next.ageMs());
            case STAND_BY -> new Decision(kind, next.latestTick(), ASK_AGAIN_MS);
            case WAIT -> new Decision(kind, next.latestTick(), next.number("recheck_ms", 0));
            case SKIP -> new Decision(kind, next.reply().get("tick_unix_ms").getAsLong(), remainingMs + yieldMs);
        };
    }

    static Arrival arrivalOf(Next next, Host host) {
        if (next.latestTick() <= host.handledTick()) {
            return Arrival.AGAIN;
        }
        return next.ageMs() > host.sinceStartMs() ? Arrival.AFTER : Arrival.BEFORE;
    }

    /**
     * Whether a tick that this host has missed, for example in an outage, still gets a run. It does, unless it came
     * during the host's own run, and had to wait longer than the wait timeout for the end of that run.
     */
    private static boolean isStillDue(Next next, Host host) {
        long waitedMs = host.lastRun() == LastRun.NONE ? 0 : next.ageMs() - host.sinceRunMs();
        return waitedMs <= host.waitMs();
    }

    private static Kind lookAgain(Next next, Host host) {
        if (host.lastRun() == LastRun.JUST_FAILED && next.isSet("joinable")) {
            return Kind.RETRY;
        }
        return next.isSet("joinable") ? Kind.STAND_BY : leaveAlone(next);
    }

    private static Kind leaveAlone(Next next) {
        return next.number("recheck_ms", -1) >= 0 ? Kind.WAIT : Kind.SKIP;
    }
}
