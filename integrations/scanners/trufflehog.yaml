# Finds Revolve's generated values and tokens, in addition to what TruffleHog finds by default.
# Usage: trufflehog git file://. --config revolve-rules.yaml
detectors:
  - name: revolve-value
    keywords: [rv1s]
    regex:
      value: '(rv1s_?[A-Za-z0-9]{27,252})\b'
  - name: revolve-token
    keywords: [rvlt_]
    regex:
      token: '(rvlt_[a-z0-9._-]+\.[A-Za-z0-9_-]{43})'
  - name: revolve-join-token
    keywords: [rvj_]
    regex:
      token: '(rvj_[a-z0-9._-]+\.[A-Za-z0-9_-]{43}\.(?:[A-Za-z0-9_-]{43}|-))'
