"""What auditors and external witnesses can verify about running nodes."""
