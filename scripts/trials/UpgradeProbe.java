import fencepost.*;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;

/** Lets try-upgrade use the Java client of either release from the shell. upgrade-probe.mjs explains the arguments. */
class UpgradeProbe {
    public static void main(String[] args) throws Exception {
        ProcessBuilder command = new ProcessBuilder(List.of(args).subList(3, args.length))
                .redirectError(ProcessBuilder.Redirect.INHERIT);
        Callable<String> work = () -> new String(command.start().getInputStream().readAllBytes()).trim();

        try (Fencepost locks = Fencepost.builder(args[0]).build()) {
            System.out.println(call(locks, args[1], args[2], work));
        } catch (FencepostException error) {
            System.out.println(error.code());
        }
    }

    static String call(Fencepost locks, String call, String name, Callable<String> work) throws Exception {
        Options options = Options.tryOnce().ttl(Duration.ofSeconds(3));
        switch (call) {
            case "lock":
                return locks.withLock(name, options, lease -> work.call());
            case "several":
                try (Several both = locks.several(List.of(name + "-too", name), options)) {
                    return work.call();
                }
            case "once":
                return locks.once(name, String.class, options.payload("order"), lease -> work.call());
            case "tick":
                FutureTask<String> first = new FutureTask<>(work);
                Options tolerant = Options.waitForever().succeedAfterStop();
                try (Job job = locks.schedule(name, "* * * * * *", tolerant, run -> first.run())) {
                    return first.get();
                }
            default:
                throw new IllegalArgumentException(call);
        }
    }
}
