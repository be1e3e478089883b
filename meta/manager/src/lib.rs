//! Cluster management on the metadata leader: membership, health and voters.
