"""`concordat consortium`: commands that found and govern a consortium."""
