"""Run modes: crash faults only, Byzantine twins, or one hostile member."""

MODES = ("crash", "byzantine", "hostile")
