name: Bug
description: altmail or one of its guides is wrong. For a vulnerability, read SECURITY.md instead.
body:
  - type: input
    attributes:
      label: The output of altmail version
    validations:
      required: true
  - type: textarea
    attributes:
      label: What did you do, what happened, and what did you expect?
      description: Name the mail client or the other server, if one is involved.
    validations:
      required: true
  - type: textarea
    attributes:
      label: The output of altmail cluster status, and the log around that time
      description: This issue is public. Remove your users' mail addresses and IP addresses.
      render: text
