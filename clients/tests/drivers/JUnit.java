import static org.junit.platform.engine.discovery.DiscoverySelectors.selectMethod;

import java.io.PrintWriter;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import org.junit.platform.launcher.listeners.SummaryGeneratingListener;

/**
 * Has JUnit run the test {@code Class#method}, and fails unless that one test has passed. JUnit's console would end
 * with {@code System.exit}, and so hide a thread of the client that keeps the JVM alive.
 */
final class JUnit {
    public static void main(String[] args) {
        SummaryGeneratingListener results = new SummaryGeneratingListener();
        var request = LauncherDiscoveryRequestBuilder.request().selectors(selectMethod(args[0])).build();
        LauncherFactory.create().execute(request, results);
        if (results.getSummary().getTestsSucceededCount() != 1 || results.getSummary().getTotalFailureCount() > 0) {
            System.err.println(args[0] + " has failed, or is no test");
            results.getSummary().printFailuresTo(new PrintWriter(System.err, true), 30);
            System.exit(1);
        }
    }
}
