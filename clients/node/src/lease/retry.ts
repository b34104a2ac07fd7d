// Decides what a call that waits for a lease does after one of its requests has failed. Retry.java is the same for Java.

/** The codes of `UnavailableError`: the service is gone, or else it is there but cannot serve. */
const SERVICE_IS_GONE = new Set(["unreachable", "stopping"]);
const SERVICE_CANNOT_SERVE = new Set(["unavailable", "full"]);

export type Retry =
  /** Ask again at once, because the request was waiting and the call has time left. */
  | "rejoin"
  /** Ask the next service at once. */
  | "next_service"
  /** All services have failed, so sleep before asking again. */
  | "pause"
  /** Throw the request's error. */
  | "give_up";

/** How a request has failed. */
export interface Failure {
  code: string;
  /** Whether it was open for long enough to have been in the queue. */
  hasWaited: boolean;
  /** Whether it had the longest wait that one request may have, so that the call's own timeout can be longer. */
  hadLongestWait: boolean;
  /** Whether it got a lease that had already ended. */
  isLateGrant: boolean;
}

/** What the call knows at that moment. */
export interface WaitState {
  hasTimeout: boolean;
  hasTimeLeft: boolean;
  /** Whether the wait timeout is zero, which gives each service one attempt. */
  triesOnce: boolean;
  isCandidate: boolean;
  hasUntriedService: boolean;
  /** Whether a service or a proxy has ever accepted a connection of this client. */
  hasConnected: boolean;
  /** Whether one has ever replied, or has kept a request of this call waiting. */
  hasFoundService: boolean;
}

export function decideRetry(failure: Failure, wait: WaitState): Retry {
  const mayRejoin = failure.hasWaited && wait.hasTimeLeft;
  if (failure.code === "busy") return mayRejoin && failure.hadLongestWait ? "rejoin" : "give_up";
  if (failure.code === "outdated") return wait.hasUntriedService ? "next_service" : "give_up";

  const isOutage = SERVICE_IS_GONE.has(failure.code) || SERVICE_CANNOT_SERVE.has(failure.code);
  // A grant that came too late would come too late again.
  if (!isOutage || failure.isLateGrant) return "give_up";
  if (mayRejoin) return "rejoin";
  // The store has had the whole wait for its answer, and the next service would only ask the same store.
  if (failure.code === "unavailable" && !wait.hasTimeLeft && !wait.triesOnce) return "give_up";
  if (wait.hasUntriedService) return "next_service";

  // A standby may start while the service is down. Other callers learn at once that their URL is wrong.
  const outlastsOutages = !wait.hasTimeout && (wait.hasConnected || wait.isCandidate);
  const outlastsRestart = wait.hasTimeLeft && wait.hasFoundService && SERVICE_IS_GONE.has(failure.code);
  return outlastsOutages || outlastsRestart ? "pause" : "give_up";
}
