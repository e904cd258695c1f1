# A daily backup. docs/operate/helm.md says how to make the secret `revolve-backup`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - backup.yaml
