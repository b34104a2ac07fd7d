package fencepost.spring;

import java.lang.reflect.Member;
import java.util.Arrays;
import java.util.List;
import java.util.stream.Stream;

/** Warns if Spring lacks a private name that this package reads, since a check would otherwise vanish in silence. */
final class SpringSelfTest {
    private static final String CALLBACKS = "transaction.support.TransactionSynchronizationUtils";
    private static final String INTERCEPTOR = "transaction.interceptor.TransactionAspectSupport";
    private static final String TESTS = "test.context.transaction.TransactionContext";
    private static final String IN_CALLBACKS = "calls in a transaction's callbacks can be wrongly accepted or refused";
    private static final String IN_TESTS = "a lock can end before any transaction that a test has begun";

    private static final List<PrivateName> NAMES = List.of(
            new PrivateName(CALLBACKS, "invokeAfterCommit", IN_CALLBACKS),
            new PrivateName(CALLBACKS, "triggerBeforeCompletion", IN_CALLBACKS),
            new PrivateName(INTERCEPTOR, "invokeWithinTransaction", IN_CALLBACKS),
            new PrivateName(Spring.CONNECTION_HOLDER, "transactionActive", "fenced can refuse correct calls"),
            new PrivateName(TESTS + "Holder", "currentTransactionContext", IN_TESTS),
            new PrivateName(TESTS, "transactionDefinition", IN_TESTS));

    private record PrivateName(String type, String member, String consequence) {}

    private SpringSelfTest() {}

    static void run(Spring spring) {
        for (PrivateName name : NAMES) {
            if (isMissing(spring, name)) {
                spring.client.warn("this version of Spring has no " + name.type + "." + name.member + ", so "
                        + name.consequence + "; upgrade Fencepost, or use a version of Spring that it supports", null);
            }
        }
    }

    private static boolean isMissing(Spring spring, PrivateName name) {
        if (!spring.has(name.type)) {
            // A program can lack Spring JDBC and the test framework.
            return name.type.startsWith("transaction.") || name.type.startsWith(TESTS) && spring.has(Spring.TEST);
        }
        try {
            Class<?> type = spring.type(name.type);
            return Stream.<Member[]>of(type.getDeclaredMethods(), type.getDeclaredFields()).flatMap(Arrays::stream)
                    .noneMatch(member -> member.getName().equals(name.member));
        } catch (LinkageError lacksOptionalLibrary) {
            return false;
        }
    }
}
