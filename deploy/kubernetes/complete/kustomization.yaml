# An overlay with every part. Copy it, and leave out what you do not need.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: revolve
resources:
  # Without the Prometheus operator: ../base
  - ../monitoring
components:
  - ../backup
  - ../service-account
images:
  - name: localhost/revolve
    newName: localhost/revolve
    newTag: 0.6.0
