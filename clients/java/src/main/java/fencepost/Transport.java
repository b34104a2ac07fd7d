package fencepost;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParseException;
import com.google.gson.JsonParser;
import java.io.IOException;
import java.net.ConnectException;
import java.net.URI;
import java.net.URISyntaxException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.HttpTimeoutException;
import java.time.Duration;
import java.util.List;
import javax.net.ssl.SSLException;

/** Sends JSON to the services, and turns their problem documents into exceptions. */
final class Transport {
    /** How long the service has for a reply, beyond the wait timeout. */
    static final long TIMEOUT_MS = 10_000;

    /** The service's limit. It closes the connection of a much longer request, which would look like an outage. */
    private static final int MAX_BODY_BYTES = 260 * 1024;
    private static final String PROBLEMS = "/problems/";

    final List<String> urls;
    /** The index of the service that new calls try first. */
    volatile int preferred;
    /** Whether a service or a proxy has ever accepted a connection. Until then, the URL may be wrong. */
    volatile boolean hasConnected;
    /** Whether one of them has ever replied. A server of another kind accepts connections too, but speaks no HTTP. */
    volatile boolean hasReplied;

    private final HttpClient http;
    private final String token;

    /** The stopwatch was started before the request was sent. */
    record Reply(JsonObject body, Stopwatch sent) {}

    /** Without {@code fields}, the method is GET. {@code id} is null, or names the request for a cancellation. */
    record Request(String path, JsonObject fields, long timeoutMs, String id) {}

    Transport(HttpClient http, List<String> urls, String token) {
        if (urls.isEmpty()) {
            throw new InvalidRequestException("the list of URLs is empty; name at least one service");
        }
        if (token != null && !token.matches("[!-~]+")) {
            throw new InvalidRequestException("a token must be printable ASCII without spaces");
        }
        this.http = http;
        this.urls = urls.stream().map(Transport::checkUrl).toList();
        this.token = token;
    }

    Reply send(String url, Request request) throws InterruptedException {
        HttpRequest.Builder builder = HttpRequest.newBuilder(URI.create(url + "/v1/" + request.path()));
        if (request.fields() != null) {
            builder.header("Content-Type", "application/json");
            builder.POST(HttpRequest.BodyPublishers.ofByteArray(encode(request.fields())));
        }
        if (request.id() != null) {
            builder.header("Fencepost-Request", request.id());
        }
        if (token != null) {
            builder.header("Authorization", "Bearer " + token);
        }
        // With HTTP/2, waiters could use up the streams of the one connection, and block renewals.
        builder.version(HttpClient.Version.HTTP_1_1).timeout(Duration.ofMillis(request.timeoutMs()));
        Stopwatch sent = new Stopwatch();
        try {
            HttpResponse<String> response = http.send(builder.build(), TimedBody.handler(sent, request.timeoutMs()));
            hasConnected = true;
            hasReplied = true;
            return new Reply(decode(url, response), sent);
        } catch (IOException error) {
            if (!mayBeWrongUrl(error)) {
                hasConnected = true;
            }
            throw new UnavailableException("unreachable", "no reply from the service at " + url + ": " + error, error);
        }
    }

    /** Whether a request that has failed may have taken effect all the same. One that was refused has not. */
    static boolean hasUnknownOutcome(Exception error) {
        if (error instanceof FencepostException problem) {
            boolean isInDoubt = problem.code().equals("unreachable") || problem.code().equals("unavailable");
            return isInDoubt && !(problem.getCause() instanceof ConnectException);
        }
        return true;
    }

    private static byte[] encode(JsonObject fields) {
        byte[] body = fields.toString().getBytes(UTF_8);
        if (body.length > MAX_BODY_BYTES) {
            throw FencepostException.of("too-large", "the request has " + body.length + " bytes, and the limit is "
                    + MAX_BODY_BYTES + "; use a shorter value");
        }
        return body;
    }

    private static boolean mayBeWrongUrl(Throwable error) {
        return error instanceof ConnectException
                || error instanceof HttpTimeoutException
                || error instanceof SSLException
                || error.getCause() != null && mayBeWrongUrl(error.getCause());
    }

    private static String checkUrl(String url) {
        String problem = "the URL must be that of `fencepost serve`, such as http://127.0.0.1:7171";
        // The JDK's own messages would show a password.
        if (!url.matches("https?://[^@?#\\s]+")) {
            throw new InvalidRequestException(problem);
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

    private static JsonObject decode(String url, HttpResponse<String> response) {
        int status = response.statusCode();
        JsonObject body = status == 204 ? new JsonObject() : parseObject(response.body());
        if (body != null && status < 300) {
            return body;
        }
        if (body != null && text(body, "type").startsWith(PROBLEMS)) {
            throw FencepostException.of(text(body, "type").substring(PROBLEMS.length()), text(body, "detail"));
        }

        // A caller can repeat other calls after a proxy's timeout or rate limit, but the result of once would be lost.
        boolean isTemporary =
                status >= 500 || (status == 408 || status == 429) && response.uri().getPath().endsWith("/keep");
        throw FencepostException.of(
                isTemporary ? "unreachable" : "unexpected",
                "the reply from " + url + " has status " + status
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
