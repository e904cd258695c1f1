# Every issue starts from a template, so that its author sees the warning about secrets.
blank_issues_enabled: false
