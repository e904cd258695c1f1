apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: revolve
  namespace: {{ .Release.Namespace }}
spec:
  serviceName: revolve
  replicas: {{ .Values.replicas }}
  ordinals:
    start: 1
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: revolve
  template:
    metadata:
      labels:
        app.kubernetes.io/name: revolve
      annotations:
        checksum/config: {{ include "revolve.config" . | sha256sum }}
    spec:
      automountServiceAccountToken: {{ or .Values.serviceAccount.enabled .Values.wrappedRootKey.enabled }}
      {{- if or .Values.serviceAccount.enabled .Values.wrappedRootKey.enabled }}
      serviceAccountName: revolve
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{ toJson . }}
      {{- end }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      {{- if .Values.spread }}
      topologySpreadConstraints:
        - maxSkew: 1
          minDomains: 3
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: revolve
      {{- end }}
      containers:
        - name: revolve
          image: {{ include "revolve.image" . | quote }}
          args: [server, --config, /etc/revolve/node.toml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: REVOLVE_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: REVOLVE_ADVERTISE
              value: $(POD_NAME).revolve.$(POD_NAMESPACE).svc:7800
            - name: REVOLVE_ADVERTISE_PEER
              value: $(POD_NAME).revolve:7801
            - name: REVOLVE_DATA
              value: /var/lib/revolve/data
          {{- with .Values.wrappedRootKey.envSecret }}
          envFrom:
            - secretRef:
                name: {{ quote . }}
          {{- end }}
          ports:
            - {name: client, containerPort: 7800}
            - {name: peer, containerPort: 7801}
          startupProbe:
            exec: &live
              command: [/usr/bin/revolve, health, --live, --config, /etc/revolve/node.toml]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 60
          livenessProbe:
            exec: *live
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec:
              command: [/usr/bin/revolve, health, --ready, --config, /etc/revolve/node.toml]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /var/lib/revolve}
            - {name: config, mountPath: /etc/revolve, readOnly: true}
            - {name: keys, mountPath: /run/secrets/revolve, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap:
            name: revolve
        - name: keys
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ quote .Values.rootKeySecret }}
              - secret:
                  name: {{ quote .Values.bootstrapSecret }}
                  optional: true
        - name: tmp
          emptyDir:
            sizeLimit: 16Mi
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
        {{- with .Values.storage.className }}
        storageClassName: {{ toJson . }}
        {{- end }}
