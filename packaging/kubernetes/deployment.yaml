apiVersion: apps/v1
kind: Deployment
metadata:
  name: importer
spec:
  replicas: 2
  # A pod that cannot use its store exits within seconds, so with this delay a rollout keeps the old pods.
  minReadySeconds: 10
  selector:
    matchLabels: {app: importer}
  template:
    metadata:
      labels: {app: importer}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8081"}
    spec:
      serviceAccountName: fencepost
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: importer
          image: registry.example/importer
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          # In a cluster with only IPv6, write "[::]:8081".
          command: [fencepost, elect, importer, --signal-main-only, --http, "0.0.0.0:8081", --, /usr/local/bin/importer]
          ports: [{name: metrics, containerPort: 8081}]
          env:
            - {name: FENCEPOST_STORE, value: "kubernetes://"}
