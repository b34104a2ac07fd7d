package fencepost;

import java.util.Set;

/** What a call that waits for a lease does after one of its requests has failed. retry.ts is the same for Node. */
enum Retry {
    /** Ask again at once, because the request was waiting and the call has time left. */
    REJOIN,
    /** Ask the next service at once. */
    NEXT_SERVICE,
    /** All services have failed, so sleep before asking again. */
    PAUSE,
    /** Throw the request's exception. */
    GIVE_UP;

    /** The codes of {@link UnavailableException}: the service is gone, or else it is there but cannot serve. */
    private static final Set<String> SERVICE_IS_GONE = Set.of("unreachable", "stopping");
    private static final Set<String> SERVICE_CANNOT_SERVE = Set.of("unavailable", "full");

    /**
     * How a request has failed.
     *
     * @param hasWaited whether it was open for long enough to have been in the queue
     * @param hadLongestWait whether it had the longest wait that one request may have, so that the call's own timeout
     *     can be longer
     * @param isLateGrant whether it got a lease that had already ended
     */
    record Failure(String code, boolean hasWaited, boolean hadLongestWait, boolean isLateGrant) {}

    /**
     * What the call knows at that moment.
     *
     * @param triesOnce whether the wait timeout is zero, which gives each service one attempt
     * @param hasConnected whether a service or a proxy has ever accepted a connection of this client
     * @param hasFoundService whether one has ever replied, or has kept a request of this call waiting
     */
    record Wait(
            boolean hasTimeout,
            boolean hasTimeLeft,
            boolean triesOnce,
            boolean isCandidate,
            boolean hasUntriedService,
            boolean hasConnected,
            boolean hasFoundService) {}

    static Retry decide(Failure failure, Wait wait) {
        boolean mayRejoin = failure.hasWaited() && wait.hasTimeLeft();
        if (failure.code().equals("busy")) {
            return mayRejoin && failure.hadLongestWait() ? REJOIN : GIVE_UP;
        }
        if (failure.code().equals("outdated")) {
            return wait.hasUntriedService() ? NEXT_SERVICE : GIVE_UP;
        }

        boolean isGone = SERVICE_IS_GONE.contains(failure.code());
        boolean isOutage = isGone || SERVICE_CANNOT_SERVE.contains(failure.code());
        // A grant that came too late would come too late again.
        if (!isOutage || failure.isLateGrant()) {
            return GIVE_UP;
        }
        if (mayRejoin) {
            return REJOIN;
        }
        // The store has had the whole wait for its answer, and the next service would only ask the same store.
        if (failure.code().equals("unavailable") && !wait.hasTimeLeft() && !wait.triesOnce()) {
            return GIVE_UP;
        }
        if (wait.hasUntriedService()) {
            return NEXT_SERVICE;
        }

        // A standby may start while the service is down. Other callers learn at once that their URL is wrong.
        boolean outlastsOutages = !wait.hasTimeout() && (wait.hasConnected() || wait.isCandidate());
        boolean outlastsRestart = wait.hasTimeLeft() && wait.hasFoundService() && isGone;
        return outlastsOutages || outlastsRestart ? PAUSE : GIVE_UP;
    }
}
