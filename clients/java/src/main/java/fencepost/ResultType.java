package fencepost;

import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;

/**
 * Names a generic type for the result of {@link Fencepost#once} or {@link OnceKeys#transactionOnce}, which a
 * {@code Class} cannot do. Create an anonymous subclass:
 *
 * <pre>{@code
 * List<Ticket> tickets = locks.once(key, new ResultType<List<Ticket>>() {}, options, lease -> book());
 * }</pre>
 *
 * @param <T> the type that a retry gets
 */
public abstract class ResultType<T> {
    final Type type;

    /** Reads {@code T} from the declaration of the subclass. */
    protected ResultType() {
        if (!(getClass().getGenericSuperclass() instanceof ParameterizedType declared)
                || declared.getRawType() != ResultType.class) {
            throw new InvalidRequestException("a ResultType needs its type, as in new ResultType<List<Ticket>>() {}");
        }
        type = declared.getActualTypeArguments()[0];
    }
}
