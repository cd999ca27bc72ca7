name: Bug report
description: A lock was lost, granted late, stuck or held twice, or an error message is unclear.
body:
  - type: textarea
    id: doctor
    attributes:
      label: The output of `holdfast doctor`
      description: |
        Run it on the affected machine, with the URL that your program uses: `npx holdfast doctor --url redis://my-redis`.
        It often names the cause. Review the output before you submit it, because it may contain host names.
      render: text
    validations:
      required: true
  - type: textarea
    id: happened
    attributes:
      label: What happened, and what did you expect?
      description: Include the error and its `code`, if there was one.
    validations:
      required: true
  - type: textarea
    id: repeat
    attributes:
      label: Steps to reproduce
      description: The shortest program or command that reproduces the problem. If it is intermittent, say how often it happens.
  - type: input
    id: versions
    attributes:
      label: Versions
      description: The output of `npx holdfast --version`, of `node --version`, and your operating system.
    validations:
      required: true
