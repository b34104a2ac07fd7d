# The service, for HTTP clients, the page and Prometheus; see docs/operations/deployment.md.
# It needs role.yaml and two Secrets:
#   kubectl create secret generic fencepost-tokens --from-file=tokens
#   kubectl create secret tls fencepost-tls --cert=tls.crt --key=tls.key
apiVersion: v1
kind: Service
metadata:
  name: fencepost
  labels: {app: fencepost}
spec:
  selector: {app: fencepost}
  ports: [{name: https, port: 7171}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: fencepost
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxUnavailable: 0}
  selector:
    matchLabels: {app: fencepost}
  template:
    metadata:
      labels: {app: fencepost}
    spec:
      serviceAccountName: fencepost
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: fencepost
          image: registry.example/fencepost
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          args:
            - serve
            # In a cluster with only IPv6, write [::]:7171, or the probes fail.
            - --listen=0.0.0.0:7171
            - --tokens=/etc/fencepost/tokens
            - --tls-cert=/etc/fencepost/tls.crt
            - --tls-key=/etc/fencepost/tls.key
            - --host=fencepost
            - --host=fencepost.$(NAMESPACE)
            - --host=fencepost.$(NAMESPACE).svc
            - --host=fencepost.$(NAMESPACE).svc.cluster.local
          env:
            - {name: FENCEPOST_STORE, value: "kubernetes://"}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          ports: [{name: https, containerPort: 7171}]
          # The service listens only after it has reached the store, and waits up to 30 s for that.
          startupProbe: {httpGet: {path: /healthz, port: https, scheme: HTTPS}, periodSeconds: 2, failureThreshold: 30}
          livenessProbe: {httpGet: {path: /healthz, port: https, scheme: HTTPS}, timeoutSeconds: 5}
          readinessProbe: {httpGet: {path: /readyz, port: https, scheme: HTTPS}, timeoutSeconds: 5}
          # The Service routes to a terminating pod for a moment, but an idle service exits as soon as it gets TERM.
          # This hook needs Kubernetes 1.30.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
          volumeMounts: [{name: secrets, mountPath: /etc/fencepost, readOnly: true}]
      volumes:
        - name: secrets
          projected:
            sources: [{secret: {name: fencepost-tokens}}, {secret: {name: fencepost-tls}}]
