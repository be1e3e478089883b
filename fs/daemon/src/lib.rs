//! Runs a node on a real host: threads, local devices, sockets and mounts.
