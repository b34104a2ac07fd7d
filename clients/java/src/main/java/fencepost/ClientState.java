package fencepost;

import java.util.List;

/** What the calls, leases and jobs of one client share. */
final class ClientState {
    final Transport transport;
    final Renewals renewals = new Renewals();
    final ReleaseQueue releases = new ReleaseQueue();
    final Activities activities = new Activities();
    final StoreClock clock;
    /** Null unless the service is private. */
    final Meter meter;
    /** Whether the client has opened a {@code memory:} store, whose time and leases a test can change. */
    final boolean isInMemory;

    ClientState(List<Service> sharedServices) {
        this.transport = new Transport(sharedServices);
        this.clock = new StoreClock();
        this.meter = null;
        this.isInMemory = false;
    }

    ClientState(PrivateService service, String storeUrl) {
        // A request that meets a dying service fails over to its successor.
        this.transport = new Transport(List.of(service, service));
        this.clock = service.clock;
        this.meter = service.meter;
        this.isInMemory = storeUrl.startsWith("memory:");

        transport.hasConnected = true;
        transport.hasReplied = true;
        if (isInMemory) {
            clock.clients.add(activities);
        }
    }
}
