# An application with its agent in the same pod. First make the secret `orders-revolve` of the files that `revolve certificate issue`
# and `revolve token issue` have written: ca.pem, orders.pem, orders.key and orders.token.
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
    newTag: 0.4.0
