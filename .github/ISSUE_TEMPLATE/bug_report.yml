name: Bug report
description: Report something that does not work as documented.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        **Never paste or attach secrets**: passwords, tokens, private keys, the root key, backups or data directories.
        If you have posted one, revoke it at once. Editing the issue does not remove it from the history or from notification emails.

        Do not report a vulnerability here. Follow `SECURITY.md` instead.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the complete error message and the exit code.
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: List the commands and the YAML that you applied. Steps that work against `revolve dev` are the easiest to follow.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: Paste the output of `revolve version`. Releases before 0.4.0 all print 0.1.0, so name the release too if you know it.
    validations:
      required: true
  - type: textarea
    id: environment
    attributes:
      label: Environment
      description: Name the operating system, how Revolve is installed, the number of nodes, and the kind and version of the target or store.
  - type: textarea
    id: diagnostics
    attributes:
      label: Diagnostics
      description: >-
        Paste the output of `revolve doctor`. For a problem in the cluster, attach the archive from
        `revolve debug bundle --out bundle.tar.gz`. It holds the nodes' metrics, settings and logs without secrets, but it does name
        your hosts and resources, so read it before you attach it.
  - type: checkboxes
    id: no-secrets
    attributes:
      label: Before you submit
      options:
        - label: This report and its attachments contain no secrets.
          required: true
