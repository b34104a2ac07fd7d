package fencepost;

import java.lang.reflect.Type;
import java.util.Arrays;
import java.util.Iterator;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.function.Supplier;
import java.util.stream.BaseStream;

/** Recognizes results that stand for work which has not run yet. It goes by names, so as to depend on no library. */
final class LazyWork {
    /** Such work begins only when somebody subscribes. */
    private static final Set<String> PUBLISHERS = Set.of(
            "java.util.concurrent.Flow$Publisher",
            "org.reactivestreams.Publisher", // Reactor's Mono and Flux, and RxJava's Flowable
            "io.reactivex.ObservableSource", "io.reactivex.SingleSource",
            "io.reactivex.MaybeSource", "io.reactivex.CompletableSource",
            "rx.Observable", "rx.Single", "rx.Completable",
            "io.smallrye.mutiny.Uni",
            "kotlinx.coroutines.flow.Flow");
    private static final ClassValue<Boolean> IS_PUBLISHER = new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
            return PUBLISHERS.contains(type.getName().replace(".rxjava3.core.", "."))
                    || type.getSuperclass() != null && get(type.getSuperclass())
                    || Arrays.stream(type.getInterfaces()).anyMatch(this::get);
        }
    };

    private LazyWork() {}

    /** Refuses the declared type of a result, before the work. */
    static void refuseAsResult(Class<?> type) {
        String advice;
        if (Future.class.isAssignableFrom(type) || CompletionStage.class.isAssignableFrom(type)
                || IS_PUBLISHER.get(type) || type == Callable.class || type == Runnable.class) {
            advice = "wait for its value inside the work, and return that";
        } else if (BaseStream.class.isAssignableFrom(type) || Iterator.class.isAssignableFrom(type)) {
            advice = "collect it, and return a list with new ResultType<List<Ticket>>() {}";
        } else {
            return;
        }
        throw new InvalidRequestException("a " + type.getSimpleName() + " would count as done before it has run, so "
                + "the work has not begun; " + advice);
    }

    /** Refuses what the work has returned, if that has yet to begin. {@code outcome} says how things stand. */
    static void refusePublisher(Object result, String outcome) {
        if (result != null && IS_PUBLISHER.get(result.getClass()) && !Futures.isFuture(result)) {
            throw new InvalidRequestException("the work has returned a " + result.getClass().getName() + ", which "
                    + "begins only when somebody subscribes, so " + outcome + "; wait for its value inside the work, "
                    + "as with Mono's block()");
        }
    }

    /** Refuses a result that {@link #refuseAsResult} could not see, because it was declared as {@code Object}. */
    static void refuseUndeclared(Object result, Type type, String outcome) {
        if (type != Object.class || Futures.isFuture(result)) {
            return;
        }
        if (result instanceof BaseStream || result instanceof Iterator) {
            throw new InvalidRequestException("the work has returned a stream or an iterator instead of running it, so "
                    + outcome + "; collect it inside the work, as with toList()");
        } else if (result instanceof Callable || result instanceof Runnable || result instanceof Supplier) {
            throw new InvalidRequestException("the work has returned a function instead of running it, so " + outcome
                    + "; call it inside the work");
        }
    }

    /** Refuses a result whose work would run outside the transaction. */
    static void refuseInTransaction(Object result) {
        refusePublisher(result, "its writes were rolled back");
        if (result instanceof Future<?> future ? !future.isDone() : result instanceof CompletionStage) {
            throw new InvalidRequestException("the work has returned a future, which would run outside the "
                    + "transaction, so its writes were rolled back; do all the work on the calling thread");
        }
    }
}
