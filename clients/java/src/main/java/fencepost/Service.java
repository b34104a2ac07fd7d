package fencepost;

import fencepost.Transport.Request;
import java.io.IOException;
import java.util.concurrent.Future;

/** One {@code fencepost serve}, or a proxy in front of several. A request without a body is a GET. */
interface Service {
    /** The stopwatch was started before the request was sent. */
    record Response(int status, String text, Stopwatch sent) {}

    /** Returns how messages name the service. */
    String name();

    /** Returns an id by which a request can be cancelled, and which no other client of the service can guess. */
    String newRequestId();

    /** Returns when the service can take a request, which for a private one may mean starting it again. */
    default void awaitStart(long timeoutMs) throws IOException, InterruptedException {}

    /**
     * Sends a request, and waits for its response. An interrupt ends the request, unless that has an id:
     * that could lose a grant that is on its way, so the request goes on, and the call throws {@link Abandoned}.
     */
    Response send(Request request, byte[] body) throws IOException, InterruptedException;

    /** Asks the service to end the request with this id. That can fail silently, so repeat it until the reply comes. */
    void cancel(String requestId) throws InterruptedException;

    /** The caller was interrupted, and its request is still open. Cancelling the future ends the request. */
    final class Abandoned extends InterruptedException {
        private static final long serialVersionUID = 1L;

        final transient Future<Response> response;

        Abandoned(Future<Response> response) {
            this.response = response;
        }
    }
}
