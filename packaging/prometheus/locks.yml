# Alerts for the metrics of locks, from `fencepost serve` or from your own program; see docs/operations/monitoring.md.
groups:
  - name: fencepost-locks
    rules:
      - alert: FencepostLeaseLost
        # The second part finds a counter that did not exist 10 minutes ago: `increase` misses its first loss.
        expr: increase(fencepost_lost_total[10m]) > 0 or (fencepost_lost_total unless fencepost_lost_total offset 10m)
        annotations:
          summary: "{{ $labels.instance }} lost a lock on {{ $labels.store }}: {{ $labels.reason }}"
      - alert: FencepostStoreUnavailable
        # A single window must be well below `for`, or the errors of a short outage would alert after it is over.
        # The second part finds clients that call less often, by their errors in two longer windows in a row.
        expr: >
          sum by (instance, store) (rate(fencepost_errors_total{kind="Unavailable"}[2m])) > 0
          or (
            sum by (instance, store) (rate(fencepost_errors_total{kind="Unavailable"}[5m])) > 0
            and sum by (instance, store) (rate(fencepost_errors_total{kind="Unavailable"}[5m] offset 5m)) > 0
          )
        for: 5m
        annotations:
          summary: "{{ $labels.store }} does not answer {{ $labels.instance }}"
      - alert: FencepostLongWaits
        expr: >
          sum by (store, group) (rate(fencepost_waited_seconds_sum[10m]))
          / sum by (store, group) (rate(fencepost_waited_seconds_count[10m])) > 30
        for: 10m
        annotations:
          summary: "Clients wait {{ $value | humanizeDuration }} on average for a lock on {{ $labels.store }}"
      - alert: FencepostServiceFull
        expr: sum by (instance) (increase(fencepost_service_refused_total[5m])) > 0
        annotations:
          summary: "{{ $labels.instance }} has reached a limit, and refuses new requests"
      # Behind a hung holder, patient clients stay in the queue, and the others give up.
      - alert: FencepostWaitersStuck
        expr: >
          sum by (store, group) (fencepost_slow_waiters) > 0
          or sum by (store, group) (rate(fencepost_waits_total{outcome="gave_up"}[3m])) > 0
        for: 10m
        annotations:
          summary: "Clients do not get a lock on {{ $labels.store }}; `fencepost ls` shows its holder"
