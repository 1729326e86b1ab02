"""The parts of `dynamo cp` and `dynamo mv`, and those that they share with `dynamo rm`.

`sources` selects files, less the `exclusions` of its `patterns`. `plan` maps them to targets, and a
`job` runs the plan.
"""
