# promtool test rules locks.test.yml
rule_files: [locks.yml]
evaluation_interval: 1m
tests:
  - name: a hung holder alerts whether its waiters stay or give up, and a short rush does not
    interval: 1m
    input_series:
      - { series: 'fencepost_slow_waiters{store="Redis", group="stay/"}', values: "0 2x14 0x10" }
      - { series: 'fencepost_waits_total{store="Redis", group="leave/", outcome="gave_up"}', values: "0+5x15 75x10" }
      - { series: 'fencepost_slow_waiters{store="Redis", group="rush/"}', values: "0 9x3 0x21" }
      - { series: 'fencepost_waits_total{store="Redis", group="rush/", outcome="gave_up"}', values: "0+5x3 15x22" }
      - { series: 'fencepost_waits_total{store="Redis", group="busy/", outcome="acquired"}', values: "0+100x26" }
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="FencepostWaitersStuck", group="stay/"}', value: 1 }
          - { labels: '{alertname="FencepostWaitersStuck", group="leave/"}', value: 1 }
      - { expr: ALERTS, eval_time: 22m }

  - name: the first loss of a process alerts
    interval: 1m
    input_series:
      - { series: 'fencepost_lost_total{store="Redis", reason="Expired"}', values: "_x15 1x20" }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="FencepostLeaseLost"})', eval_time: 16m, exp_samples: [{ labels: "{}", value: 1 }] }
      - { expr: ALERTS, eval_time: 30m }

  - name: an outage of a minute never alerts, and one of ten minutes alerts until shortly after its end
    interval: 15s
    input_series:
      - { series: 'fencepost_errors_total{instance="short", store="Redis", kind="Unavailable"}', values: "0x20 10+10x4 50x100" }
      - { series: 'fencepost_errors_total{instance="long", store="Redis", kind="Unavailable"}', values: "0x20 10+10x39 400x65" }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{instance="short", alertstate="firing"}[30m])', eval_time: 30m }
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples: [{ labels: '{alertname="FencepostStoreUnavailable", instance="long"}', value: 1 }]
      - { expr: ALERTS, eval_time: 21m }

  - name: a client that calls only every three minutes alerts too
    interval: 1m
    input_series:
      - { series: 'fencepost_errors_total{instance="rare", store="Redis", kind="Unavailable"}', values: "0 1x2 2x2 3x2 4x2 5x2" }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 13m, exp_samples: [{ labels: "{}", value: 1 }] }
