name: Proposal
description: A task is hard or impossible with altmail.
body:
  - type: textarea
    attributes:
      label: What do you want to do, and how do you do it today?
    validations:
      required: true
  - type: textarea
    attributes:
      label: Which RFC or other mail server shows a good way?
