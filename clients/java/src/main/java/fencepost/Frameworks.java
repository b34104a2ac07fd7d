package fencepost;

import fencepost.jdbc.Framework;
import fencepost.spring.SpringFramework;

/** Connects the client to its one {@link Framework}, which every other class knows only through that interface. */
final class Frameworks implements Framework.Client {
    static final SpringFramework SPRING = new SpringFramework(new Frameworks());

    private Frameworks() {}

    static Framework get() {
        return SPRING;
    }

    @Override
    public RuntimeException error(String code, String message, Throwable cause) {
        return code.equals("invalid")
                ? new InvalidRequestException(message, cause)
                : new FencepostException(code, message, cause);
    }

    @Override
    public RuntimeException commitUnknown(Throwable cause) {
        return new CommitUnknownException(cause);
    }

    @Override
    public void warn(String message, Throwable cause) {
        Log.warn(message, cause);
    }

    @Override
    public boolean runsTransaction(StackWalker.StackFrame frame) {
        return frame.getClassName().equals(FencedCall.class.getName()) && frame.getMethodName().equals("commit");
    }
}
