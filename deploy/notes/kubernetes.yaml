# Three servers. docs/raft/containers.md builds the image and creates the secret.
apiVersion: v1
kind: Service
metadata: {name: notes-servers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true   # the servers must find each other before they can become ready
  selector: {app: notes}
---
apiVersion: v1
kind: Service
metadata: {name: notes}
spec:
  selector: {app: notes}
  ports: [{port: 8000}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: notes}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: notes}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: notes}
spec:
  serviceName: notes-servers
  replicas: 3                      # fixed: the pods are those in QUORUM_MEMBERS
  podManagementPolicy: Parallel    # the first pod cannot become ready alone
  selector: {matchLabels: {app: notes}}
  template:
    metadata: {labels: {app: notes}}
    spec:
      securityContext: {runAsNonRoot: true, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
      enableServiceLinks: false
      terminationGracePeriodSeconds: 90   # 30 s each for preStop, gunicorn and the last snapshot
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: notes}}
      containers:
        - name: notes
          image: notes:local
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          env:
            - {name: QUORUM_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: QUORUM_SECRET, valueFrom: {secretKeyRef: {name: notes, key: secret}}}
            - name: QUORUM_MEMBERS
              value: notes-0=notes-0.notes-servers:8300,notes-1=notes-1.notes-servers:8300,notes-2=notes-2.notes-servers:8300
          resources:
            requests: {cpu: 100m, memory: 512Mi}
            limits: {memory: 512Mi}
          lifecycle:               # outlasts DNS caches, so that this pod returns to find its peers
            preStop: {exec: {command: [sleep, "30"]}}
          readinessProbe:          # ready once caught up and voting, so the next pod can safely stop
            httpGet: {path: /ready, port: 8000}
            periodSeconds: 5
            timeoutSeconds: 3
          startupProbe:            # allows ten minutes for loading the state
            httpGet: {path: /health/live, port: 8301}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          livenessProbe:           # passes without a quorum, which a restart would not bring back
            httpGet: {path: /health/live, port: 8301}
            timeoutSeconds: 5
            failureThreshold: 6
          volumeMounts: [{name: data, mountPath: /var/lib/notes}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
