package fencepost;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import fencepost.Transport.Request;
import java.math.BigDecimal;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.BinaryOperator;

/** One scrape: it joins the series of the JVM's private services and of their {@link Meter}s into one text. */
final class Metrics {
    /** Half of Prometheus's default timeout, so that it gets the client's own series while the service hangs. */
    private static final long TIMEOUT_MS = 5000;
    private static final String READABLE = "fencepost_jobs_readable";

    /** The series of each metric, with their values. */
    private final Map<String, Map<String, Double>> families = new LinkedHashMap<>();

    private Metrics() {}

    static String scrape() throws InterruptedException {
        Metrics metrics = new Metrics();
        for (PrivateService service : PrivateService.open()) {
            metrics.read(service);
            service.meter.report(metrics::add);
        }

        StringBuilder text = new StringBuilder();
        metrics.families.forEach((name, family) -> {
            text.append("# TYPE ").append(name).append(' ').append(typeOf(name)).append('\n');
            family.forEach((series, value) -> text.append(series).append(' ').append(format(value)).append('\n'));
        });
        return text.toString();
    }

    static String format(double value) {
        return Double.isInfinite(value) ? "+Inf" : BigDecimal.valueOf(value).stripTrailingZeros().toPlainString();
    }

    private void read(PrivateService service) throws InterruptedException {
        JsonArray jobs = new JsonArray();
        service.meter.jobs.forEach(jobs::add);
        JsonObject fields = new JsonObject();
        fields.add("jobs", jobs);

        JsonObject reply;
        try {
            Request request = new Request("private/metrics", null, fields, TIMEOUT_MS, null);
            reply = new Transport(List.of(service)).send(service, request).body();
        } catch (FencepostException noAnswer) {
            service.meter.noteFailedScrape();
            if (!jobs.isEmpty()) {
                add(READABLE + "{store=\"" + service.meter.store + "\"}", 0);
            }
            return;
        }

        service.meter.store = reply.get("store").getAsString();
        reply.get("text").getAsString().lines().filter(line -> line.startsWith("fencepost_")).forEach(line -> {
            int space = line.lastIndexOf(' ');
            add(line.substring(0, space), Double.parseDouble(line.substring(space)));
        });
    }

    /** Two stores of one kind have the same series. Their counts add up, and of their states the worse one shows. */
    private void add(String series, Number value) {
        String name = series.replaceFirst("(?s)(_bucket|_sum|_count)?\\{.*", "");
        Map<String, Double> family = families.computeIfAbsent(name, first -> new LinkedHashMap<>());
        family.merge(series, value.doubleValue(), combinerOf(name));
    }

    private static BinaryOperator<Double> combinerOf(String name) {
        if (name.equals(READABLE)) {
            return Math::min;
        }
        return isState(name) ? Math::max : Double::sum;
    }

    private static boolean isState(String name) {
        return name.startsWith("fencepost_job_") || name.endsWith("_timestamp_seconds");
    }

    private static String typeOf(String name) {
        if (name.endsWith("_total")) {
            return "counter";
        }
        return name.endsWith("_seconds") && !isState(name) ? "histogram" : "gauge";
    }
}
