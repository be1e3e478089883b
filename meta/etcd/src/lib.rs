//! The metadata log and leader election on etcd.
