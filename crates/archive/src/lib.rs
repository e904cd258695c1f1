//! Stores sealed segments of the audit log and the ledger in a directory or in S3-compatible storage.
