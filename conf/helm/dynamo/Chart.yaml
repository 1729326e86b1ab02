apiVersion: v2
name: dynamo
description: A store for files on many machines, without a leader
type: application
version: 0.5.0
appVersion: 0.5.0
