"""Systems with known bugs, and their correct versions, for bench/bugs."""
