# Other pages link to the decision records, but the search does not list them.
search:
  exclude: true
