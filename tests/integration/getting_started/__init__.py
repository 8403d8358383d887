"""A new user's first steps: setup, the demo, the development consortium and the guides."""
