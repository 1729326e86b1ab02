"""Keeps the shared settings of members in agreement (`dynamo.config.shared_settings`).

reports    what a member tells the others about its settings, without secrets
exchange   fetches the reports of the other members (`messages`)
rules      turns differences into problems, without I/O
api        `GET /v1/cluster/settings`, for `dynamo ring replace`
service    assembles these parts for a node
"""
