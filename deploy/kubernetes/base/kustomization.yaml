# A cluster of three nodes in the namespace `revolve`. docs/operate/helm.md says which secrets to make first.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: revolve
resources:
  - namespace.yaml
  - services.yaml
  - statefulset.yaml
  - disruption.yaml
  - network.yaml
# A changed configuration has another name: the nodes are restarted with it, one by one.
configMapGenerator:
  - name: revolve
    files: [node.toml]
labels:
  - pairs:
      app.kubernetes.io/name: revolve
      app.kubernetes.io/part-of: revolve
    includeSelectors: false
images:
  - name: revolve
    newName: localhost/revolve
    newTag: 0.6.0
