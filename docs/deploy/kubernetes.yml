# A cluster of 3 or more nodes. It needs the secret flowactor-tls: see docs/operating/deploy.md.
# This file has never been applied to a real cluster. Try it before you rely on it.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flowactor
spec:
  replicas: 3
  serviceName: flowactor-nodes
  podManagementPolicy: Parallel # no node is ready without the others
  selector:
    matchLabels: {app: flowactor}
  template:
    metadata:
      labels: {app: flowactor}
    spec:
      serviceAccountName: flowactor
      enableServiceLinks: false
      terminationGracePeriodSeconds: 930 # --leave-seconds or --wait-seconds, plus 600 s for tasks and 30 s
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: flowactor}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: flowactor}
      containers:
        - name: node
          image: orders:1
          command: [python, pod.py]
          args:
            - --pod=$(POD_NAME)
            - --address=flowactor-{}.flowactor-nodes:7400
            - --service=flowactor:7400
            - --founders=3
            - --leave-seconds=300
            - --wait-seconds=300
            - --account=/var/run/secrets/kubernetes.io/serviceaccount
            - --data=/data/node
            # The others are options of "flowactor node".
            - --app=orders:app
            - --listen=0.0.0.0:7400
            - --metrics=0.0.0.0:7481
            - --cores=1 # match the resources below. Without a CPU limit, auto takes all CPUs of the host
            - --json
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: FLOWACTOR_ZONE # Kubernetes 1.35 copies this label from the machine to the pod
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            - {name: FLOWACTOR_TLS, value: /certs}
          ports:
            - {name: node, containerPort: 7400}
            - {name: metrics, containerPort: 7481}
          startupProbe:
            httpGet: {path: /health, port: metrics}
            timeoutSeconds: 10
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /health, port: metrics}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe: # passes once the node has caught up, so an update waits for that
            httpGet: {path: /ready, port: metrics}
            timeoutSeconds: 10
            periodSeconds: 5
          resources: # for each core. There is no CPU limit, because a throttled node misses heartbeats
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: certs, mountPath: /certs, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: certs
          secret: {secretName: flowactor-tls, defaultMode: 288} # 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
# The names at which nodes reach each other, also while they start and leave.
apiVersion: v1
kind: Service
metadata:
  name: flowactor-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: flowactor}
  ports:
    - {name: node, port: 7400}
    - {name: metrics, port: 7481}
---
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: flowactor
spec:
  selector: {app: flowactor}
  ports:
    - {name: node, port: 7400}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flowactor
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: flowactor}
---
# A pod that is stopped reads the number of replicas, to tell a restart from a scale-down.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: flowactor
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: flowactor
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [flowactor]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: flowactor
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: flowactor}
subjects:
  - {kind: ServiceAccount, name: flowactor}
