"""The parts of `dynamo migrate`, which keeps no state. See `dynamo.features.migration` too.

summary   the question before a run, and its result
engine/   lists and reads the source, and sends the differences
rules/    the comparison of two histories, and the verification of content
"""
