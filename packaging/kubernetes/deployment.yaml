apiVersion: apps/v1
kind: Deployment
metadata:
  name: importer
spec:
  replicas: 2
  selector:
    matchLabels: {app: importer}
  template:
    metadata:
      labels: {app: importer}
    spec:
      serviceAccountName: fencepost
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: importer
          image: registry.example/importer
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [fencepost, elect, importer, --signal-main-only, --, /usr/local/bin/importer]
          env:
            - {name: FENCEPOST_STORE, value: "kubernetes://"}
