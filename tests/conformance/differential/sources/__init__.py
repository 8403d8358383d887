"""Each kind of source delivers the values that an independent reader finds in it."""
