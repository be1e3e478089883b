//! Assembles the roles of a cluster node. The daemon and the simulator both run this code.
