package fencepost;

/**
 * Keeps the client from using a shared service with an older protocol. Such a service refuses the parameter below like
 * any unknown one, before it grants anything, so the check holds for each request and needs none of its own.
 */
final class Protocol {
    private static final String PARAMETER = "protocol";

    private Protocol() {}

    /** Returns the path for a request that can begin a lease or a job. */
    static String addTo(String path) {
        return path.concat(path.contains("?") ? "&" + PARAMETER + "=2" : "?" + PARAMETER + "=2");
    }

    /** Whether a problem means that the service doesn't know this client's protocol. */
    static boolean isFromOlderService(String type, String field) {
        return type.equals("/problems/invalid") && field.equals(PARAMETER);
    }

    static UnavailableException outdated(Service service) {
        String advice = "upgrade the service first, and roll it back last";
        return new UnavailableException("outdated",
                service.name() + " is older than this client, and has refused its request; " + advice, null);
    }
}
