"""Keys, policies, calls and event consumers for the tests of the S3 gateway."""
