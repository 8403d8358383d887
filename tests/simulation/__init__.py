"""Production code on virtual time, under scripted, random or all possible schedules."""
