"""What the tools that deal faults are made of. `machine`, `client` and `disks` serve all of them."""
