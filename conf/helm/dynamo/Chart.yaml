apiVersion: v2
name: dynamo
description: A leaderless, S3-compatible object store
type: application
version: 0.13.0
appVersion: 0.13.0
