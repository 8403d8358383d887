"""A bounded model checker that explores every interleaving of the real consensus core."""
