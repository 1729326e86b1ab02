"""The S3 client for mirror targets, with detection of provider quirks."""
