# Mounts a stopped server's volume; see "Recovery on Kubernetes" in docs/reference/servers.md.
apiVersion: v1
kind: Pod
metadata: {name: rescue}
spec:
  securityContext: {runAsNonRoot: true, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
  terminationGracePeriodSeconds: 1
  containers:
    - name: rescue
      image: notes:local
      command: [sleep, infinity]
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts: [{name: data, mountPath: /var/lib/notes}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data-notes-2}}]
