"""The test vectors of the formats, and the code that records them."""
