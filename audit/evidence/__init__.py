"""Detection of forks and equivocation, and self-contained evidence of them."""
