"""The modules of `benches/compare`. Start at `main`. Only `plots` needs more than Python's standard library."""
