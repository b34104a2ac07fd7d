# Alerts for elections, from `fencepost elect --http`, `fencepost serve` or your own program; see
# docs/operations/monitoring.md. Scrape all candidates of an election in one scrape job. `namespace` is the label that
# Prometheus gives to pods, so that staging cannot stand in for production. The rules also work without it.
groups:
  - name: fencepost-elections
    rules:
      # 1 while some candidate leads. It stays 0 for a day after the last candidate has gone, so that the alert fires
      # when all of them are down.
      - record: job_election:fencepost_election_leading:max
        expr: >
          max by (job, namespace, election) (fencepost_election_leading)
          or 0 * max by (job, namespace, election) (last_over_time(fencepost_election_leading[1d]))
      # In a crash loop, a scrape sometimes catches a leader. The average keeps that from restarting the `for`.
      # Several scrapes in a row can catch one too, so the second part keeps the alert up while none passes its check.
      - alert: FencepostNoLeader
        expr: >
          avg_over_time(job_election:fencepost_election_leading:max[3m]) <= 0.5
          or (
            min_over_time(job_election:fencepost_election_leading:max[5m]) == 0
            and max_over_time(
              max by (job, namespace, election) (fencepost_election_healthy or fencepost_election_leading)[2m:15s]
            ) == 0
            and on (job, namespace, election) ALERTS{alertname="FencepostNoLeader", alertstate="firing"}
          )
        for: 3m
        annotations:
          summary: "{{ $labels.election }} has no leader, or has one only for moments"
          description: The logs of the candidates say why their program ends, or why they cannot reach the store.
      # Leaders have failed their checks for much of the last 10 minutes. The rule has four parts:
      # 1. The counter sees that however the scrapes fall.
      # 2. The gauge adds the time without a leader, checks that still hang, and processes that restart and lose their
      #    count. A sample of its subqueries stands for 15 s, and a leader without a check counts as healthy. Unless a
      #    leader was unhealthy for over a minute, the case is left to FencepostNoLeader.
      # 3. A heartbeat check passes for most of a short term although the program hangs, so the alert also fires if the
      #    check has ended two terms. Unlike `increase`, `changes` never extrapolates one such term to two.
      # 4. Once either of the two alerts fires, lower limits apply, so that they do not come and go.
      - alert: FencepostLeaderUnhealthy
        expr: >
          sum by (job, namespace, election) (increase(fencepost_election_unhealthy_seconds_total[10m])) > 330
          or (
            15 * count_over_time((
              max by (job, namespace, election) (fencepost_election_healthy or fencepost_election_leading) == 0
            )[10m:15s]) > 345
            and 15 * count_over_time(
              group by (job, namespace, election) (fencepost_election_leading > fencepost_election_healthy)[10m:15s]
            ) > 60
          )
          or (
            sum by (job, namespace, election) (
              changes(fencepost_election_unhealthy_terms_total[10m]) - resets(fencepost_election_unhealthy_terms_total[10m])
            ) > 1
            and sum by (job, namespace, election) (increase(fencepost_election_unhealthy_terms_total[6m])) > 0
          )
          or (
            (
              sum by (job, namespace, election) (increase(fencepost_election_unhealthy_seconds_total[10m])) > 240
              or sum by (job, namespace, election) (increase(fencepost_election_unhealthy_seconds_total[4m])) > 120
            )
            and on (job, namespace, election)
            ALERTS{alertname=~"FencepostLeaderUnhealthy|FencepostNoLeader", alertstate="firing"}
          )
        annotations:
          summary: "{{ $labels.election }} has a leader, but it does not pass its health check"
          description: The logs of the candidates say how the check fails. Suspect the last release, or the check itself.
      # A rolling deployment can move the lead once for each host, but no host wins again and again. So the first line
      # asks for one instance that does, and the second one ends the alert once a term has lasted 5 minutes.
      - alert: FencepostLeaderFlapping
        expr: >
          max by (job, namespace, election) (changes(fencepost_election_won_timestamp_seconds[1h])) > 3
          and max by (job, namespace, election) (changes(fencepost_election_won_timestamp_seconds[5m])) > 0
        for: 15m
        annotations:
          summary: "The leader of {{ $labels.election }} keeps changing"
          description: Its program may crash or fail its health check, or the TTL may be too short for the store.
      # Hosts are scraped at different moments, so a hand-over can look like two leaders, and only lasting terms count.
      # Services are left out, because each replica reports a leader that has renewed through it.
      - alert: FencepostSeveralLeaders
        expr: >
          sum by (job, namespace, election) (
            fencepost_election_leading
            unless changes(fencepost_election_won_timestamp_seconds[3m]) > 0
            unless on (job, instance) fencepost_service_limit
          ) > 1
        for: 3m
        annotations:
          summary: "{{ $labels.election }} has {{ $value }} leaders at once"
          description: The candidates probably differ in their store, its database number, or their namespace.
      # If nobody leads, the store itself is down, which FencepostNoLeader reports once instead of for each host.
      - alert: FencepostStandbyCutOff
        expr: >
          fencepost_election_store_silent_seconds > 120
          and on (job, namespace, election) job_election:fencepost_election_leading:max > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} cannot reach the store, so it can neither take nor keep the lead of {{ $labels.election }}"
          description: Its log has the error. Check its route to the store, and its credentials.
