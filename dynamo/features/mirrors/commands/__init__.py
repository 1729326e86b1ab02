"""The verbs that copy buckets to other stores."""
