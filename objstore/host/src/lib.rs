//! The local storage of one host: directories, block devices and the cluster file.
