# Routes a Service to the pod that leads; see docs/guides/leader-election.md. It takes the place of deployment.yaml, and
# needs role.yaml. The sidecar needs an image with sh, curl and kubectl.
apiVersion: v1
kind: Service
metadata:
  name: importer
spec:
  selector: {app: importer, leads: "yes"}
  ports: [{port: 8080}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: label-pods
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: importer-labels-pods
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: label-pods}
subjects: [{kind: ServiceAccount, name: importer}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: importer-uses-leases
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: fencepost}
subjects: [{kind: ServiceAccount, name: importer}]
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: importer
---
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
      serviceAccountName: importer
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: importer
          image: registry.example/importer
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          # In a cluster with only IPv6, write "[::]:8081".
          command: [fencepost, elect, importer, --signal-main-only, --http, "0.0.0.0:8081", --, /usr/local/bin/importer]
          ports: [{name: metrics, containerPort: 8081}]
          env:
            # If this replaces a running Deployment, keep its store, or the rollout has two leaders.
            - {name: FENCEPOST_STORE, value: "kubernetes://"}
        - name: label
          image: registry.example/kubectl
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          command:
            - sh
            - -c
            - |
              trap exit TERM
              while sleep 1; do
                if curl --silent --fail --max-time 2 --output /dev/null http://127.0.0.1:8081/leader; then leads=yes; else leads=no; fi
                [ "$leads" = "$labelled" ] || { kubectl label pod "$POD" --overwrite "leads=$leads" && labelled=$leads; }
              done
