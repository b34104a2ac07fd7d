package fencepost;

/**
 * Keeps the client from using a service that is older than itself. Such a service refuses the parameter below like any
 * unknown one, before it grants anything, so the check holds for each request and needs none of its own. An
 * older private service needs no parameter, because it refuses the frames of {@link PrivateConnection}.
 */
final class Protocol {
    private static final String PARAMETER = "protocol";

    private Protocol() {}

    /** Returns the path for a request that can begin a lease or a job. */
    static String addTo(String path) {
        return path.concat(path.contains("?") ? "&" + PARAMETER + "=2" : "?" + PARAMETER + "=2");
    }

    /** Whether a problem means that the service lacks a parameter or a route that this client needs. */
    static boolean isFromOlderService(String type, String field, String path) {
        if (type.equals("/problems/invalid")) {
            return field.equals(PARAMETER);
        }
        return type.equals("/problems/not-found") && (path.startsWith("leases/") || path.startsWith("private/"));
    }

    static UnavailableException outdated(Service service) {
        String advice = service instanceof PrivateService
                ? "upgrade the fencepost program, or add the platform's jar of this version"
                : "upgrade the service first, and roll it back last";
        return new UnavailableException("outdated",
                service.name() + " is older than this client, and has refused its request; " + advice, null);
    }
}
