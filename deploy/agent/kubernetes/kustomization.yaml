# An application with its agent in the same pod. The agent signs in with the pod's service account token, so the consumer `orders` must
# name an identity that accepts `system:serviceaccount:orders:orders` (see `revolve help applications`). First create
# the Secret `orders-revolve` from the files that `revolve certificate issue` writes: ca.pem, orders.pem and orders.key. Without mutual
# TLS it needs only ca.pem; then remove `clientCert` and `clientKey` from agent.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: orders
resources:
  - deployment.yaml
configMapGenerator:
  - name: orders-agent
    files: [agent.yaml]
images:
  - name: revolve
    newName: localhost/revolve
    newTag: 0.6.0
