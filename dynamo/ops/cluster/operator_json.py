"""The response types of `dynamo.ops.cluster.operator_api`."""
