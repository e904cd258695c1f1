# Finds Revolve's generated values and tokens, in addition to what Kingfisher finds by default.
# Usage: kingfisher scan . --rules-path revolve-rules.yaml
rules:
  - id: revolve.value
    name: A password or key that Revolve generated
    pattern: '(rv1s_?[A-Za-z0-9]{27,252})\b'
    confidence: high
  - id: revolve.token
    name: A Revolve API token
    pattern: '(rvlt_[a-z0-9._-]+\.[A-Za-z0-9_-]{43})'
    confidence: high
  - id: revolve.join-token
    name: A Revolve join token
    pattern: '(rvj_[a-z0-9._-]+\.[A-Za-z0-9_-]{43}\.(?:[A-Za-z0-9_-]{43}|-))'
    confidence: high
