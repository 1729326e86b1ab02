"""The parts of `dynamo key`: lookups, policies, trust rules and the import from MinIO."""
