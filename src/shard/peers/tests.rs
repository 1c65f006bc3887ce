//! Links of a shard whose sockets are buffers.
