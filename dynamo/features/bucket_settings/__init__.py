"""One route for the settings that several features keep for a bucket."""
