id: shop.audit
description: Fails if the read model of catalog differs from the orders up to the same position
run:
  cmd: |
    set -e
    curl -fsS -o model http://$HOST:10102/sold
    curl -fsS -o orders http://$HOST:10101/sold/$(head -n 1 model)
    diff orders model
    echo "the read model is correct up to event $(head -n 1 model)"
  cpus: 0.05
  mem: 32
  disk: 0
schedules:
  - {id: nightly, cron: 0 3 * * *, concurrencyPolicy: FORBID}
