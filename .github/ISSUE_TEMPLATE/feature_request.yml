name: Feature request
description: Suggest a feature, or a new kind of target or store.
labels: [enhancement]
body:
  - type: textarea
    id: problem
    attributes:
      label: What are you trying to do?
      description: Describe the problem and how you handle it today. Do not include secrets.
    validations:
      required: true
  - type: textarea
    id: proposal
    attributes:
      label: What should Revolve do?
      description: An example command or YAML helps. For a new target or store, name its version and link its API documentation.
  - type: textarea
    id: alternatives
    attributes:
      label: Alternatives that you considered
