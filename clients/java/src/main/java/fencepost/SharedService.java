package fencepost;

import fencepost.Transport.Request;
import java.io.IOException;
import java.net.URI;
import java.net.URISyntaxException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;

/** A service that somebody else runs. It may be behind TLS or a proxy, so requests go through the JDK's client. */
final class SharedService implements Service {
    private static final long CANCEL_TIMEOUT_MS = 1000;

    private final HttpClient http;
    private final String url;
    private final String token;
    /** Requests for locks have a pacer of their own, so that no release or cancellation waits behind them. */
    private final Pacer acquisitions = new Pacer();
    private final Pacer others = new Pacer();

    SharedService(HttpClient http, String url, String token) {
        if (token != null && !token.matches("[!-~]+")) {
            throw new InvalidRequestException("a token must be printable ASCII without spaces");
        }
        this.http = http;
        this.url = checkUrl(url);
        this.token = token;
    }

    @Override
    public String name() {
        return "the service at " + url;
    }

    @Override
    public String newRequestId() {
        return UUID.randomUUID().toString();
    }

    @Override
    public Response send(Request request, byte[] body) throws IOException, InterruptedException {
        if (request.path().equals(RenewalBatch.PATH)) {
            return exchange(request, body);
        }
        Runnable leave = (request.id() == null ? others : acquisitions).enter();
        try {
            return request.id() == null ? exchange(request, body) : onAnotherThread(() -> exchange(request, body));
        } finally {
            leave.run();
        }
    }

    @Override
    public void cancel(String requestId) throws InterruptedException {
        byte[] body = ("{\"request\":\"" + requestId + "\"}").getBytes(StandardCharsets.UTF_8);
        try {
            send(new Request("cancel", null, null, CANCEL_TIMEOUT_MS, null), body);
        } catch (IOException unreachable) {
            return; // the caller tries again
        }
    }

    /** Runs the exchange of a request with an id where the caller's interrupt cannot reach it. */
    private static Response onAnotherThread(Callable<Response> exchange) throws IOException, Abandoned {
        Future<Response> response = Background.submitForCaller(exchange);
        try {
            return response.get();
        } catch (InterruptedException interrupted) {
            throw new Abandoned(response);
        } catch (ExecutionException failed) {
            if (failed.getCause() instanceof IOException error) {
                throw error;
            }
            if (failed.getCause() instanceof Error error) {
                throw error;
            }
            throw (RuntimeException) failed.getCause(); // only a cancellation interrupts the exchange
        }
    }

    private Response exchange(Request request, byte[] body) throws IOException, InterruptedException {
        Stopwatch sent = new Stopwatch();
        HttpResponse<String> response = http.send(build(request, body), TimedBody.handler(sent, request.timeoutMs()));
        return new Response(response.statusCode(), response.body(), sent);
    }

    private HttpRequest build(Request request, byte[] body) {
        HttpRequest.Builder builder = HttpRequest.newBuilder(URI.create(url + "/v1/" + request.path()));
        if (body != null) {
            builder.header("Content-Type", "application/json");
            builder.POST(HttpRequest.BodyPublishers.ofByteArray(body));
        }
        if (request.id() != null) {
            builder.header("Fencepost-Request", request.id());
        }
        if (token != null) {
            builder.header("Authorization", "Bearer " + token);
        }
        // With HTTP/2, waiters could use up the streams of the one connection, and block renewals.
        return builder.version(HttpClient.Version.HTTP_1_1).timeout(Duration.ofMillis(request.timeoutMs())).build();
    }

    private static String checkUrl(String url) {
        String problem = "the URL must be that of `fencepost serve`, such as http://127.0.0.1:7171";
        // The JDK's own messages would show a password.
        if (!url.matches("https?://[^@?#\\s]+")) {
            throw new InvalidRequestException(problem + "; if it is the URL of a store, call open instead of build");
        }
        try {
            new URI(url).parseServerAuthority();
        } catch (URISyntaxException error) {
            throw new InvalidRequestException(url.matches("https?://[^/]*_.*")
                    ? "Java's HTTP client refuses host names with an underscore; use an alias or the address: " + url
                    : problem + ": " + error.getMessage());
        }
        return url.replaceAll("/+$", "");
    }
}
