first:
  id: 5
  name: first
