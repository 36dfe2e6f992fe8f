//! Reads and writes the files of volumes and their backups.
