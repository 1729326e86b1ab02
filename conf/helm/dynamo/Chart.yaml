apiVersion: v2
name: dynamo
description: A leaderless, S3-compatible object store
type: application
version: 2.0.0
appVersion: 2.0.0
