apiVersion: v1
kind: Config
clusters:
  - name: test
    cluster: {server: "https://10.200.0.1:6443", certificate-authority: ca.crt}
users:
  - name: admin
    user: {client-certificate: admin.crt, client-key: admin.key}
contexts:
  - name: test
    context: {cluster: test, user: admin}
current-context: test
