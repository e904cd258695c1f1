"""One mock for each recipe, in a module with the recipe's name. Names with `_` in front are shared code."""
