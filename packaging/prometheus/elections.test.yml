# promtool test rules elections.test.yml
rule_files: [elections.yml]
evaluation_interval: 1m
tests:
  - name: an election without a leader alerts, also if a scrape catches one now and then, or all candidates are gone
    interval: 1m
    input_series:
      - { series: 'fencepost_election_leading{election="steady", instance="a"}', values: "1x40" }
      - { series: 'fencepost_election_leading{election="steady", instance="b"}', values: "0x40" }
      - { series: 'fencepost_election_leading{election="none", instance="a"}', values: "1x9 0x19 1x10" }
      - { series: 'fencepost_election_leading{election="moments", instance="a"}', values: "1x9 0 0 0 1 0 0 1 0 0 1 0 0 1 0x6 1x10" }
      - { series: 'fencepost_election_leading{election="gone", instance="a"}', values: "1x9 stale" }
      - { series: 'fencepost_election_leading{election="gone", instance="b"}', values: "_x30 1x10" }
    promql_expr_test:
      - expr: &firing count by (alertname, election) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: &leaderless
          - { labels: '{alertname="FencepostNoLeader", election="none"}', value: 1 }
          - { labels: '{alertname="FencepostNoLeader", election="moments"}', value: 1 }
          - { labels: '{alertname="FencepostNoLeader", election="gone"}', value: 1 }
      - { expr: *firing, eval_time: 19m, exp_samples: *leaderless }
      - { expr: *firing, eval_time: 29m, exp_samples: *leaderless }
      - { expr: ALERTS, eval_time: 33m }

  - name: two minutes without a leader do not alert, and neither does a new election
    interval: 1m
    input_series:
      - { series: 'fencepost_election_leading{election="outage", instance="a"}', values: "1x9 0 0 1x20" }
      - { series: 'fencepost_election_leading{election="new", instance="a"}', values: "_x10 0 1x20" }
    promql_expr_test:
      - { expr: &ever_fired 'count_over_time(ALERTS{alertstate="firing"}[2h])', eval_time: 30m }

  - name: a program that crashes after some seconds alerts although somebody always leads, until a term lasts
    interval: 1m
    input_series:
      - { series: 'fencepost_election_leading{election="hosts", instance="a"}', values: "1x50" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="hosts", instance="a"}', values: "0+60x30 1800x20" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="hosts", instance="b"}', values: "12+60x30 1812x20" }
      # The process itself crashes, so that some scrapes fail.
      - { series: 'fencepost_election_leading{election="restarts", instance="b"}', values: "1x50" }
      - series: 'fencepost_election_won_timestamp_seconds{election="restarts", instance="a"}'
        values: 1 stale 2 stale 3 stale 4 stale 5 stale 6 stale 7 stale 8 stale 9 stale 10 stale 11 stale 12 stale 13x26
    promql_expr_test:
      - expr: *firing
        eval_time: 24m
        exp_samples:
          - { labels: '{alertname="FencepostLeaderFlapping", election="hosts"}', value: 1 }
          - { labels: '{alertname="FencepostLeaderFlapping", election="restarts"}', value: 1 }
      - { expr: ALERTS, eval_time: 37m }

  - name: a slow rolling deployment does not alert, even if it moves the lead at each step
    interval: 1m
    input_series:
      - { series: 'fencepost_election_leading{election="e", instance="a"}', values: "1x9 stale 0x19 1x29" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="e", instance="a"}', values: "1x9 stale _x20 1860x29" }
      - { series: 'fencepost_election_leading{election="e", instance="b"}', values: "0x9 1x2 stale 0x46" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="e", instance="b"}', values: "1x9 600x2 stale" }
      - { series: 'fencepost_election_leading{election="e", instance="c"}', values: "0x12 1x2 stale 0x43" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="e", instance="c"}', values: "1x12 780x2 stale" }
      - { series: 'fencepost_election_leading{election="e", instance="d"}', values: "0x15 1x2 stale 0x40" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="e", instance="d"}', values: "1x15 960x2 stale" }
      - { series: 'fencepost_election_leading{election="e", instance="e"}', values: "0x18 1x2 stale 0x37" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="e", instance="e"}', values: "1x18 1140x2 stale" }
      - { series: 'fencepost_election_leading{election="e", instance="f"}', values: "0x21 1x2 stale 0x34" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="e", instance="f"}', values: "1x21 1320x2 stale" }
      - { series: 'fencepost_election_leading{election="e", instance="g"}', values: "0x24 1x2 stale 0x31" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="e", instance="g"}', values: "1x24 1500x2 stale" }
      - { series: 'fencepost_election_leading{election="e", instance="h"}', values: "0x27 1x2 stale 0x28" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="e", instance="h"}', values: "1x27 1680x2 stale" }
    promql_expr_test:
      - { expr: *ever_fired, eval_time: 60m }

  - name: a rolling deployment of a service's clients, whose terms all show on one instance, does not alert
    interval: 1m
    input_series:
      - { series: 'fencepost_election_leading{election="e", instance="service"}', values: "1x40" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="e", instance="service"}', values: "0x9 60+60x9 600x20" }
    promql_expr_test:
      - { expr: *ever_fired, eval_time: 40m }

  - name: a leader in one Kubernetes namespace neither hides a missing one in another, nor counts as its rival
    interval: 1m
    input_series:
      - { series: 'fencepost_election_leading{election="e", namespace="staging", instance="a"}', values: "1x30" }
      - { series: 'fencepost_election_leading{election="e", namespace="shop", instance="b"}', values: "1x9 0x20" }
    promql_expr_test:
      - expr: count by (alertname, namespace) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="FencepostNoLeader", namespace="shop"}', value: 1 }]

  - name: two leaders alert, but not in a hand-over, and not if two services report the same one
    interval: 1m
    input_series:
      - { series: 'fencepost_election_leading{election="split", instance="a"}', values: "1x30" }
      - { series: 'fencepost_election_leading{election="split", instance="b"}', values: "0x9 1x20" }
      - { series: 'fencepost_election_won_timestamp_seconds{election="split", instance="b"}', values: "1x9 600x20" }
      - { series: 'fencepost_election_leading{election="handed", instance="a"}', values: "1x15 0x14" }
      - { series: 'fencepost_election_leading{election="handed", instance="b"}', values: "0x13 1x16" }
      - { series: 'fencepost_election_leading{election="served", instance="service-1"}', values: "1x30" }
      - { series: 'fencepost_election_leading{election="served", instance="service-2"}', values: "1x30" }
      - { series: 'fencepost_service_limit{resource="leases", instance="service-1"}', values: "1000x30" }
      - { series: 'fencepost_service_limit{resource="leases", instance="service-2"}', values: "1000x30" }
    promql_expr_test:
      - expr: &which_fired count by (alertname, election) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 17m
        exp_samples: [{ labels: '{alertname="FencepostSeveralLeaders", election="split"}', value: 1 }]

  - name: a standby that cannot reach the store alerts, unless the outage is short or has hit the leader too
    interval: 1m
    input_series:
      - { series: 'fencepost_election_leading{election="cut", instance="a"}', values: "1x30" }
      - { series: 'fencepost_election_store_silent_seconds{election="cut", instance="b"}', values: "3x9 30+60x20" }
      - { series: 'fencepost_election_leading{election="short", instance="a"}', values: "1x30" }
      - { series: 'fencepost_election_store_silent_seconds{election="short", instance="b"}', values: "3x9 30+60x3 3x16" }
      - { series: 'fencepost_election_leading{election="down", instance="a"}', values: "1x9 0x20" }
      - { series: 'fencepost_election_store_silent_seconds{election="down", instance="b"}', values: "3x9 30+60x20" }
    promql_expr_test:
      - expr: *which_fired
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="FencepostStandbyCutOff", election="cut"}', value: 1 }
          - { labels: '{alertname="FencepostNoLeader", election="down"}', value: 1 }

  - name: an unhealthy leader alerts by that name, but not an outage of the store or a leader without a check
    interval: 1m
    input_series:
      - { series: 'fencepost_election_leading{election="hung", instance="a"}', values: "1x30" }
      - { series: 'fencepost_election_healthy{election="hung", instance="a"}', values: "1x9 0x20" }
      - { series: 'fencepost_election_leading{election="down", instance="a"}', values: "1x9 0x9 1x10" }
      - { series: 'fencepost_election_healthy{election="down", instance="a"}', values: "1x9 0x10 1x9" }
      - { series: 'fencepost_election_leading{election="mixed", instance="old"}', values: "1x30" }
      - { series: 'fencepost_election_leading{election="mixed", instance="new"}', values: "0x30" }
      - { series: 'fencepost_election_healthy{election="mixed", instance="new"}', values: "0x30" }
    promql_expr_test:
      - expr: *which_fired
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="FencepostLeaderUnhealthy", election="hung"}', value: 1 }
          - { labels: '{alertname="FencepostNoLeader", election="down"}', value: 1 }

  - name: an alert stays up when the scrapes of a crash loop keep catching a leader
    interval: 1m
    input_series:
      - { series: 'fencepost_election_leading{election="crashes"}', values: "1x9 0x2 1x3 0 1 0 1x9" }
      - { series: 'fencepost_election_healthy{election="crashes"}', values: "1x9 0x20" }
      - { series: 'fencepost_election_leading{election="hangs"}', values: "1x9 0x2 1x17" }
      - { series: 'fencepost_election_healthy{election="hangs"}', values: "1x9 0x2 1x17" }
      - { series: 'fencepost_election_unhealthy_seconds_total{election="hangs"}', values: "0x10 45+45x19" }
    promql_expr_test:
      # Prometheus 3 raises these alerts a few minutes later than 2, but neither may ever end them.
      - expr: count_over_time(group by (election) (ALERTS{alertstate="firing"})[7m59s:1m])
        eval_time: 25m
        exp_samples: [{ labels: '{election="crashes"}', value: 8 }, { labels: '{election="hangs"}', value: 8 }]
      - expr: count_over_time((ALERTS{alertstate="firing"} offset 1m unless on (election) ALERTS{alertstate="firing"})[25m:1m])
        eval_time: 25m
        exp_samples: []
