# Workers for the steps with on="gpu", scaled by KEDA. They need the secret flowactor-worker-tls and
# the cluster of kubernetes.yml: see docs/operating/deploy.md.
# This file has never been applied to a real cluster, with or without KEDA.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: flowactor-gpu
spec: # no replicas: the autoscaler sets them
  selector:
    matchLabels: {app: flowactor-gpu}
  template:
    metadata:
      labels: {app: flowactor-gpu}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 630 # --drain, plus at least 15 s
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: worker # it opens no port and reconnects by itself, so it has no probes
          image: gpu:1
          command: [flowactor, worker]
          args:
            - --app=gpu:app
            - --label=gpu
            - --connect=flowactor:7400
            - --name=$(POD_NAME)
            - --slots=4
            - --drain=600 # longer than your longest step or task, so that scaling down interrupts none
            - --json
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: FLOWACTOR_TLS, value: /certs}
          resources: # add what your steps need, such as nvidia.com/gpu
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: certs, mountPath: /certs, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: certs
          secret: {secretName: flowactor-worker-tls, defaultMode: 288} # 0440
        - name: tmp
          emptyDir: {}
---
# One pod for each 4 slots that running and waiting steps need, and none while there are no steps.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: flowactor-gpu
spec:
  scaleTargetRef: {name: flowactor-gpu}
  minReplicaCount: 0
  maxReplicaCount: 20
  pollingInterval: 15
  cooldownPeriod: 300
  triggers:
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: http://prometheus:9090
        query: sum(flowactor_worker_slots_wanted{job="flowactor",label="gpu"}) or vector(0)
        threshold: "4" # the same as --slots
