name: Question or feature request
description: Something is unclear, or holdfast lacks something that you need.
body:
  - type: textarea
    id: aim
    attributes:
      label: What do you want to do?
      description: Describe the work that needs a lock, and how many processes and machines run it.
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: The output of `holdfast doctor`
      description: Include it if the question concerns your server. Review it first, because it may contain host names.
      render: text
