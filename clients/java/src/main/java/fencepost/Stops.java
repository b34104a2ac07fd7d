package fencepost;

import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;

/**
 * Counts the interrupts by which the client has stopped work on each thread. A thread's flag doesn't say who has set
 * it, so {@code once} needs the count to tell the stop of an enclosing lock or job from its caller's own interrupt.
 */
final class Stops {
    private static final Map<Thread, Long> COUNTS = Collections.synchronizedMap(new WeakHashMap<>());

    private Stops() {}

    static void interrupt(Thread thread) {
        COUNTS.merge(thread, 1L, Long::sum);
        thread.interrupt();
    }

    static long ofThisThread() {
        return COUNTS.getOrDefault(Thread.currentThread(), 0L);
    }
}
