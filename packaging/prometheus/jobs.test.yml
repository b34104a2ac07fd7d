# promtool test rules jobs.test.yml
rule_files: [jobs.yml]
evaluation_interval: 5m
tests:
  - name: a job fails, is overdue and hangs, and replicas raise one alert together
    interval: 5m
    input_series:
      - { series: 'fencepost_job_failed{name="report", instance="a"}', values: "0 1 1 0x8" }
      - { series: 'fencepost_job_failed{name="report", instance="b"}', values: "0 1 1 0x8" }
      - { series: 'fencepost_job_overdue{name="report"}', values: "0x3 1 1 0x5" }
      - { series: 'fencepost_job_running_too_long{name="report"}', values: "0x6 1 1 0x2" }
      - { series: fencepost_jobs_readable, values: "1x11" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 0m }
      - expr: ALERTS
        eval_time: 10m
        exp_samples: [{ labels: 'ALERTS{alertname="FencepostJobFailed", alertstate="firing", name="report"}', value: 1 }]
      - expr: ALERTS
        eval_time: 25m
        exp_samples: [{ labels: 'ALERTS{alertname="FencepostJobDidNotRun", alertstate="firing", name="report"}', value: 1 }]
      - expr: ALERTS
        eval_time: 40m
        exp_samples: [{ labels: 'ALERTS{alertname="FencepostJobRunsTooLong", alertstate="firing", name="report"}', value: 1 }]
      - { expr: ALERTS, eval_time: 50m }

  - name: the restart of the only replica ends no alert, and the workers of a program may be added up
    interval: 1m
    input_series:
      - { series: 'fencepost_job_failed{name="report", instance="old"}', values: "4x8 stale" }
      - { series: 'fencepost_job_failed{name="report", instance="new"}', values: "_x12 4x5 0x5" }
      - { series: fencepost_jobs_readable, values: "4x25" }
    promql_expr_test:
      - expr: ALERTS{alertname="FencepostJobFailed"}
        eval_time: 10m
        exp_samples: &failed [{ labels: 'ALERTS{alertname="FencepostJobFailed", alertstate="firing", name="report"}', value: 1 }]
      - { expr: ALERTS, eval_time: 15m, exp_samples: *failed }
      - { expr: ALERTS, eval_time: 20m }

  - name: a tick in the future alerts
    interval: 5m
    input_series:
      - { series: 'fencepost_job_future_tick{name="report"}', values: "0 1 1 0" }
      - { series: fencepost_jobs_readable, values: "1x3" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 10m
        exp_samples: [{ labels: 'ALERTS{alertname="FencepostJobWrongClock", alertstate="firing", name="report"}', value: 1 }]
      - { expr: ALERTS, eval_time: 15m }

  - name: a conflict between hosts alerts
    interval: 5m
    input_series:
      - { series: 'fencepost_job_conflict{name="report"}', values: "0 1 1 0" }
      - { series: fencepost_jobs_readable, values: "1x3" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 10m
        exp_samples: [{ labels: 'ALERTS{alertname="FencepostJobConflict", alertstate="firing", name="report"}', value: 1 }]
      - { expr: ALERTS, eval_time: 15m }

  - name: a job that disappears alerts for days, until it is forgotten
    interval: 5m
    input_series:
      - { series: 'fencepost_job_failed{job="shop", name="lost"}', values: "0 0 stale" }
      - { series: 'fencepost_job_forgotten{job="shop", name="lost"}', values: "_x600 1x9" }
      - { series: 'fencepost_job_failed{job="shop", name="retired"}', values: "0 0 stale" }
      - { series: 'fencepost_job_forgotten{job="shop", name="retired"}', values: "_ _ 1x610" }
      - { series: 'fencepost_jobs_readable{job="shop"}', values: "1x610" }
    alert_rule_test:
      - { alertname: FencepostJobDisappeared, eval_time: 5m }
      - alertname: FencepostJobDisappeared
        eval_time: 20m
        exp_alerts: &lost
          - exp_labels: { job: shop, name: lost }
            exp_annotations: { summary: "The store has lost the records of lost, or no program has that job any more" }
      - { alertname: FencepostJobDisappeared, eval_time: 49h, exp_alerts: *lost }
      - { alertname: FencepostJobDisappeared, eval_time: 50h20m }

  - name: an unreachable store raises one alert, and none for each job
    interval: 5m
    input_series:
      - { series: 'fencepost_job_failed{job="shop", name="report"}', values: "1 1 stale" }
      - { series: 'fencepost_jobs_readable{job="shop"}', values: "1 1 0x4" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 20m
        exp_samples: [{ labels: 'ALERTS{alertname="FencepostJobsUnreadable", alertstate="firing", job="shop"}', value: 1 }]

  - name: a service stops, one always refuses the scrape, and one has a replica left
    interval: 5m
    input_series:
      - { series: 'fencepost_job_failed{job="stops", name="report"}', values: "1 1 stale" }
      - { series: 'fencepost_jobs_readable{job="stops"}', values: "1 1 stale" }
      - { series: 'up{job="fencepost-refuses"}', values: "0x5" }
      - { series: 'up{job="fencepost", instance="a"}', values: "0x5" }
      - { series: 'fencepost_jobs_readable{job="fencepost", instance="b"}', values: "1x5" }
      - { series: 'up{job="node"}', values: "0x5" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 20m
        exp_samples:
          - { labels: 'ALERTS{alertname="FencepostServiceDown", alertstate="firing", job="stops"}', value: 1 }
          - { labels: 'ALERTS{alertname="FencepostServiceDown", alertstate="firing", job="fencepost-refuses"}', value: 1 }

  - name: no target has ever had the metrics
    interval: 5m
    input_series:
      - { series: 'up{job="locks"}', values: "0x5" }
    alert_rule_test:
      - alertname: FencepostServiceDown
        eval_time: 10m
        exp_alerts:
          - exp_annotations: { summary: "The service or program is down or refuses the scrape, so the alerts of jobs are silent" }
