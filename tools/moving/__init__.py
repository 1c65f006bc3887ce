"""The parts of cluster-move.py."""
