# Alerts for elections, from `fencepost elect --http`, `fencepost serve` or your own program; see
# docs/operations/monitoring.md. Scrape all candidates of an election in one scrape job.
groups:
  - name: fencepost-elections
    rules:
      # 1 while some candidate leads. It stays 0 for a day after the last candidate has gone, so that the alert fires
      # when all of them are down.
      - record: job_election:fencepost_election_leading:max
        expr: >
          max by (job, election) (fencepost_election_leading)
          or 0 * max by (job, election) (last_over_time(fencepost_election_leading[1d]))
      # In a crash loop, a scrape sometimes catches a leader. The average keeps that from restarting the `for`.
      - alert: FencepostNoLeader
        expr: avg_over_time(job_election:fencepost_election_leading:max[3m]) <= 0.5
        for: 3m
        annotations:
          summary: "{{ $labels.election }} has no leader, or has one only for moments"
          description: The logs of the candidates say why their program ends, or why they cannot reach the store.
      # A rolling deployment can move the lead once for each host, but no host wins again and again. So the first line
      # asks for one instance that does, and the second one ends the alert once a term has lasted 5 minutes.
      - alert: FencepostLeaderFlapping
        expr: >
          max by (job, election) (changes(fencepost_election_won_timestamp_seconds[1h])) > 3
          and max by (job, election) (changes(fencepost_election_won_timestamp_seconds[5m])) > 0
        for: 15m
        annotations:
          summary: "The leader of {{ $labels.election }} keeps changing"
          description: Its program may crash or fail its health check, or the TTL may be too short for the store.
