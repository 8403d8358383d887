"""Process management, durability settings and clients of the systems in `benchmarks.baselines`."""
