# Alerts for the jobs that `fencepost serve`, `fencepost cron` or your own programs report; see
# docs/operations/job-alerts.md. Replicas raise one alert together, so give different stores or namespaces different
# scrape jobs. A gauge can be above 1 where workers are added up, and NaN where an exporter cannot drop a series.
groups:
  - name: fencepost-jobs
    rules:
      # This rule and the next use the last value while no target has the series, so that a restart ends no alert.
      - alert: FencepostJobFailed
        expr: >
          (max by (job, name) (fencepost_job_failed) or max by (job, name) (last_over_time(fencepost_job_failed[5m]))) > 0
          unless on (job, name) fencepost_job_forgotten > 0
        for: 5m
        annotations:
          summary: "The last run of {{ $labels.name }} did not succeed"
          description: "`fencepost jobs --check` has the details."
      - alert: FencepostJobDidNotRun
        expr: >
          (max by (job, name) (fencepost_job_overdue) or max by (job, name) (last_over_time(fencepost_job_overdue[5m]))) > 0
          unless on (job, name) fencepost_job_forgotten > 0
        for: 5m
        annotations:
          summary: "{{ $labels.name }} is due, but no host has started it"
          description: "`fencepost jobs --check` has the details."
      - alert: FencepostJobRunsTooLong
        expr: max by (job, name) (fencepost_job_running_too_long) > 0
        for: 5m
        annotations:
          summary: "A run of {{ $labels.name }} takes too long, and may hang"
      - alert: FencepostJobWrongClock
        expr: max by (job, name) (fencepost_job_future_tick) > 0
        for: 5m
        annotations:
          summary: "A host has begun a tick of {{ $labels.name }} that is in the future, so a clock is wrong"
      - alert: FencepostJobConflict
        expr: max by (job, name) (fencepost_job_conflict) > 0
        for: 5m
        annotations:
          summary: "A host refuses {{ $labels.name }} because of its time zone, or two crontabs share it"
          description: "`fencepost jobs --check` has the details."

      # Remembers each job until `fencepost forget-job` retires it. The rule reads its own result, so it never expires.
      - record: job_name:fencepost_job:known
        expr: >
          group by (job, name) (fencepost_job_failed >= 0 or last_over_time(job_name:fencepost_job:known[1d]))
          unless on (job, name) fencepost_job_forgotten > 0
      - alert: FencepostJobDisappeared
        expr: >
          (job_name:fencepost_job:known unless on (job, name) fencepost_job_failed >= 0)
          and on (job) (fencepost_jobs_readable > 0)
        for: 5m
        annotations:
          summary: "The store has lost the records of {{ $labels.name }}, or no program has that job any more"
      - alert: FencepostJobsUnreadable
        expr: max by (job) (fencepost_jobs_readable) == 0
        for: 5m
        annotations:
          summary: "No target can read the jobs, so their alerts are silent"
      # The scrape jobs that had the metrics within a day, or that fail and have "fencepost" in their names.
      # The last line covers a target that is missing altogether.
      - alert: FencepostServiceDown
        expr: >
          group by (job) (last_over_time(fencepost_jobs_readable[1d]) or up{job=~".*fencepost.*"} == 0)
          unless on (job) fencepost_jobs_readable
          or on () absent(fencepost_jobs_readable)
        for: 5m
        annotations:
          summary: "The service or program is down or refuses the scrape, so the alerts of jobs are silent"
