# Added to examples/compose/compose.yaml, so that connections to the stores cross the network.
services:
  db: &first
    deploy: {placement: {constraints: [node.hostname == m1]}}
  cache: *first
  web: &second
    deploy: {placement: {constraints: [node.hostname == m2]}}
  migrate: *second
