apiVersion: v1
kind: ConfigMap
metadata:
  name: crontab
data:
  crontab: |
    CRON_TZ=Etc/UTC
    # fencepost: --name nightly-report --attempts 3 --max-hold 2h --keep-stderr
    0 3 * * * /usr/local/bin/nightly-report
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cron
spec:
  replicas: 2
  # A new pod runs before an old one stops, so that no tick comes while there is none.
  minReadySeconds: 10
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {app: cron}
  template:
    metadata:
      labels: {app: cron}
    spec:
      serviceAccountName: fencepost
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      # Above --stop-timeout, so that fencepost can stop the remaining jobs and record them. A pod without a running job
      # stops at once. Raise both if a job without --attempts takes longer, since nobody repeats its stopped run.
      terminationGracePeriodSeconds: 3630
      containers:
        - name: cron
          # Your image, with fencepost, a shell and the jobs' programs.
          image: registry.example/jobs
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          # If another crontab uses the same store, give each its own --namespace.
          # In a cluster with only IPv6, write "[::]:7172", or both probes fail.
          command: [fencepost, cron, --watch, --http, "0.0.0.0:7172", --stop-timeout, 1h, /etc/fencepost/cron/crontab]
          env:
            - {name: FENCEPOST_STORE, value: "kubernetes://"}
          # The port also serves /metrics, without a token.
          ports: [{name: http, containerPort: 7172}]
          # A pod with a wrong store never becomes ready, so the old pods stay. A later outage fails neither probe.
          readinessProbe: {httpGet: {path: /readyz, port: http}, timeoutSeconds: 5}
          # A restart ends the running jobs, so it comes only after two minutes without an answer.
          livenessProbe: {httpGet: {path: /healthz, port: http}, timeoutSeconds: 5, failureThreshold: 12}
          # Use no subPath, since Kubernetes does not update such a file.
          volumeMounts:
            - {name: crontab, mountPath: /etc/fencepost/cron, readOnly: true}
      volumes:
        - name: crontab
          configMap: {name: crontab}
