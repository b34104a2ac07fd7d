package fencepost;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.net.ConnectException;
import java.nio.charset.Charset;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * One run of {@code fencepost serve --private}, with the connection to it. The program prints its address on
 * stdout and its log on stderr, and reads from stdin whether to keep or release our leases at its end. It ends when
 * stdin closes, so it ends with the JVM, however that ends, and not with the thread that has started it.
 */
final class ServiceProcess {
    /** The service gives up on its store earlier. This limit is for a program that hangs. */
    private static final long START_TIMEOUT_MS = 60_000;
    /** A service that is told to end may still wait for its store. This limit too is for a program that hangs. */
    private static final long END_TIMEOUT_MS = 15_000;
    /** How a warning begins in the program's log. */
    private static final String WARNING = "WARN ";
    /** The kind of problem for each exit code of the program. */
    static final Map<Integer, String> PROBLEMS =
            Map.of(64, "invalid", 69, "unavailable", 77, "forbidden", 78, "store");

    private final Process process;
    private final CompletableFuture<Integer> exitCode = new CompletableFuture<>();
    private final AtomicBoolean isRetired = new AtomicBoolean();
    /** Null until the first request. The monitor guards its changes. */
    private volatile PrivateConnection connection;
    /** The program's log, until it is known whether the start has failed. Guarded by its own monitor. */
    private final List<String> earlyMessages = new ArrayList<>();
    /** Null until the service listens. */
    private volatile Path socket;

    /**
     * How to start a service. Unless the user has set them, {@code program} is just "fencepost", and {@code namespace}
     * and {@code takeover} are null.
     */
    record Settings(String program, String store, String namespace, Boolean takeover, List<String> metricGroups) {
        /** A record's own {@code hashCode} and {@code equals} generate dozens of classes at their first call. */
        List<Object> key() {
            return Arrays.asList(program, store, namespace, takeover, metricGroups);
        }
    }

    private ServiceProcess(Process process) {
        this.process = process;
    }

    /** Starts the program, and waits until it has opened the store. */
    static ServiceProcess start(Settings settings) {
        ProcessBuilder builder = new ProcessBuilder(settings.program(), "serve", "--private");
        for (String prefix : settings.metricGroups()) {
            builder.command().add("--metric-group=" + checkEncoding("metric group", prefix));
        }
        // Other users can read the arguments of a process, but not its environment.
        builder.environment().put("FENCEPOST_STORE", checkEncoding("store's URL", settings.store()));
        if (settings.namespace() != null) {
            builder.environment().put("FENCEPOST_NAMESPACE", checkEncoding("namespace", settings.namespace()));
        }

        ServiceProcess service = new ServiceProcess(launch(builder, settings.program()));
        Background.execute(service::followLog);
        service.tell(settings.takeover() == null ? "release-after-children" : settings.takeover() ? "release" : "keep");
        service.awaitSocket();
        return service;
    }

    /** Whether the process has died or was told to end, so that requests need a new one. */
    boolean isRetired() {
        return isRetired.get();
    }

    PrivateConnection connection() throws IOException {
        PrivateConnection known = connection;
        return known != null && known.isOpen() ? known : connect();
    }

    void cancel(long requestId) {
        if (connection != null) {
            connection.cancel(requestId);
        }
    }

    private synchronized PrivateConnection connect() throws IOException {
        if (isRetired()) {
            throw new ConnectException("it has ended");
        }
        if (connection == null || !connection.isOpen()) {
            connection = new PrivateConnection(socket);
        }
        return connection;
    }

    private synchronized void closeConnection() {
        if (connection != null) {
            connection.close(new IOException("it has ended"));
        }
    }

    /** After a failed request, retires the process if it dies within {@code noticeMs}, or has lost its socket. */
    void diagnose(long noticeMs) throws InterruptedException {
        if (process.waitFor(noticeMs, TimeUnit.MILLISECONDS)) {
            retireAfterDeath();
        } else if (!Files.exists(socket)) { // cleaners of temporary files can remove it
            retire("keep"); // its successor renews the leases
        }
    }

    /** Gives the service its last instruction about the leases, and waits until it has exited. */
    void end(String instruction) {
        retire(instruction);
        Future<?> timer = Background.schedule(END_TIMEOUT_MS, process.toHandle()::destroyForcibly);
        awaitExit();
        timer.cancel(false);
        removeSocket();
    }

    /** Starts the program that the user has named, or else that of a platform jar, or else the one on the PATH. */
    static Process launch(ProcessBuilder builder, String program) {
        String jarProblem = null;
        try {
            Process packaged = program.equals("fencepost") ? PackagedProgram.start(builder) : null;
            if (packaged != null) {
                return packaged;
            }
        } catch (IOException error) {
            jarProblem = "the program of the platform jar cannot run (" + error + ")";
        }

        try {
            builder.command().set(0, program);
            Process installed = builder.start();
            if (jarProblem != null) {
                Log.warn("the private service runs the program on the PATH, because " + jarProblem);
            }
            return installed;
        } catch (IOException error) {
            throw cannotStart(program, jarProblem, error);
        }
    }

    private static UnavailableException cannotStart(String program, String jarProblem, IOException error) {
        String advice = "install the program with `cargo install --path crates/cli --locked` in a clone of Fencepost, "
                + "and put it on the PATH or name it with Fencepost.builder(store).program(path)";
        if (jarProblem != null) {
            advice = jarProblem + "; instead, you can " + advice;
        } else if (program.equals("fencepost") && PackagedProgram.platform() != null) {
            advice = "add the jar fencepost-" + PackagedProgram.platform() + " to the class path, or " + advice;
        } else if (System.getProperty("os.name").startsWith("Windows")) {
            advice = "the program does not run on Windows, so use WSL 2, or connect to a shared service with "
                    + "Fencepost.builder(url).build()";
        }
        return new UnavailableException(
                "unreachable", "cannot start the private service: " + error.getMessage() + "; " + advice, error);
    }

    /** The JVM encodes a child's environment by its locale, and a garbled value would silently select other locks. */
    static String checkEncoding(String what, String value) {
        boolean isUtf8 =
                Charset.defaultCharset().equals(UTF_8) && "UTF-8".equals(System.getProperty("sun.jnu.encoding"));
        if (!isUtf8 && !US_ASCII.newEncoder().canEncode(value)) {
            throw new InvalidRequestException("the " + what + " has characters beyond ASCII, which this JVM cannot "
                    + "pass to the private service because its locale is not UTF-8; start it with LC_ALL=C.UTF-8");
        }
        return value;
    }

    private void awaitSocket() {
        Future<?> timer = Background.schedule(START_TIMEOUT_MS, process.toHandle()::destroyForcibly);
        String address;
        try (BufferedReader output = process.inputReader(UTF_8)) {
            address = output.readLine();
        } catch (IOException error) {
            address = null;
        }
        timer.cancel(false);

        if (address == null || !address.startsWith("unix:")) {
            end("keep");
            int code = exitCode.join();
            // The warnings about each attempt repeat the final error.
            List<String> errors = earlyMessages.stream().filter(message -> !message.startsWith(WARNING)).toList();
            String reason = errors.isEmpty() ? "the program has exited with " + code : String.join("; ", errors);
            throw FencepostException.of(PROBLEMS.getOrDefault(code, "unreachable"), "cannot open the store: " + reason);
        }
        synchronized (earlyMessages) {
            socket = Path.of(address.substring("unix:".length()));
            earlyMessages.forEach(this::report);
        }
    }

    private void followLog() {
        try (BufferedReader log = process.errorReader(UTF_8)) {
            for (String line = log.readLine(); line != null; line = log.readLine()) {
                report(line.strip().replaceFirst("^fencepost: ", ""));
            }
        } catch (IOException error) {
            Log.warn("cannot read the log of the private service", error);
        }
        exitCode.complete(awaitExit());
        if (socket != null) {
            retireAfterDeath();
        }
    }

    private void report(String message) {
        synchronized (earlyMessages) {
            if (socket == null) {
                earlyMessages.add(message);
            } else {
                Log.warn(message.replaceFirst("^(" + WARNING + ")?(warning: )?", ""));
            }
        }
    }

    private void retireAfterDeath() {
        if (retire("keep")) {
            // The caller may have leases to renew, so it must not wait for a disk or a log.
            Background.execute(() -> {
                removeSocket();
                Log.warn("the private service has exited with " + awaitExit() + "; the next request starts another");
            });
        }
    }

    /** A killed service leaves its socket and its directory behind. */
    private void removeSocket() {
        if (socket != null) {
            socket.toFile().delete();
            socket.getParent().toFile().delete();
        }
    }

    /** Closes the service's stdin. Returns false if that has happened before. */
    private boolean retire(String instruction) {
        if (isRetired.getAndSet(true)) {
            return false;
        }
        closeConnection();
        tell(instruction);
        try {
            process.getOutputStream().close();
        } catch (IOException hasExited) {
            // Its exit code says more.
        }
        return true;
    }

    private void tell(String instruction) {
        try {
            process.getOutputStream().write((instruction + "\n").getBytes(UTF_8));
            process.getOutputStream().flush();
        } catch (IOException hasExited) {
            // Its exit code says more.
        }
    }

    private int awaitExit() {
        return Uninterruptibly.call(process::waitFor);
    }
}
