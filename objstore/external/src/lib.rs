//! Stores stripes as objects in an external S3 store.
