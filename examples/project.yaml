# A project written by hand, with plain processes. 'platformd deploy compose.yaml' sets the same labels.
id: /blog
apps:
  - id: my-db
    labels: { compose.service: my_db }
    cmd: echo ready; exec sleep 3600
    <<: &small
      cpus: 0.1
      mem: 32
      portDefinitions: []
      upgradeStrategy: { minReadySeconds: 1 }
  - id: migrate
    labels: { compose.service: migrate }
    cmd: sleep 1; echo migrated
    completion: required
    dependencies: [my-db]
    <<: *small
  - id: worker
    labels: { compose.service: worker }
    cmd: sleep 3600
    instances: 2
    dependencies: [migrate]
    <<: *small
