# What the application needs from the store. Apply it with: dynamo apply store.yaml
buckets:
  media:
    # A finished upload is visible on every node, and a file never has siblings.
    quorum: strict
    conflicts: latest
    cors:
      CORSRules:
        - AllowedOrigins: ["http://localhost:8080", "http://127.0.0.1:8080"]
          AllowedMethods: [GET, PUT]
          AllowedHeaders: [content-type, range]
          # Scripts can read only these headers and a few basic ones.
          ExposeHeaders: [ETag, Accept-Ranges, Content-Range, Content-Disposition]
keys:
  # This key can use the files of one bucket, but cannot change its settings.
  web:
    secret_env: APP_SECRET
    read: [media]
    write: [media]
