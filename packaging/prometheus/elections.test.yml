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
