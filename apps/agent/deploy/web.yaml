# Two providers and a consumer without agents, for the servers of kubernetes.yaml.
# docs/containers.md builds their image.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 2
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: web
          image: web:local
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          # No shell, so that SIGTERM reaches `Registered`, which deregisters and then drains.
          command: [uvicorn, "web:app", "--host=$(ADDRESS)", "--port=$(PORT)"]
          env:
            - {name: ADDRESS, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: PORT, value: "8000"}
            - {name: CATALOG_AGENT, value: "catalog-servers:8300"}
            - {name: QUORUM_SECRET, valueFrom: {secretKeyRef: {name: catalog, key: secret}}}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          startupProbe:            # a rollout stops an old pod only once the new one is listed
            exec: {command: [sh, -c, 'catalog lookup web | grep -Fw "$ADDRESS:$PORT"']}
            periodSeconds: 5
            timeoutSeconds: 20
            failureThreshold: 120
---
apiVersion: apps/v1
kind: StatefulSet                  # so that each replica keeps its volume, with the saved list
metadata:
  name: consumer
spec:
  serviceName: consumer
  selector:
    matchLabels: {app: consumer}
  template:
    metadata:
      labels: {app: consumer}
    spec:
      securityContext: {runAsNonRoot: true, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
      shareProcessNamespace: true  # as PID 1, a program without a handler would ignore SIGTERM
      containers:
        - name: consumer
          image: web:local
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          command: [python, consumer.py]
          env:
            - {name: CATALOG_AGENT, value: "catalog-servers:8300"}
            - {name: CATALOG_CACHE_DIR, value: /var/cache/consumer/lists}
            - {name: QUORUM_SECRET, valueFrom: {secretKeyRef: {name: catalog, key: secret}}}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          volumeMounts:
            - {name: cache, mountPath: /var/cache/consumer}
  volumeClaimTemplates:
    - metadata: {name: cache}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
