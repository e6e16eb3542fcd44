id: shop.audit
description: Fails if the read model of catalog does not catch up within a minute, or differs from the orders
run:
  cmd: |
    set -e
    latest=$(curl -fsS http://$HOST:10101/position) tries=0
    until curl -fs -o model http://$HOST:10102/sold && [ $(head -n 1 model) -ge $latest ]; do
      [ $((tries += 1)) -le 60 ] || { echo "the read model has not reached event $latest"; exit 1; }
      sleep 1
    done
    curl -fsS -o orders http://$HOST:10101/sold/$(head -n 1 model)
    diff orders model
    echo "the read model is correct up to event $(head -n 1 model)"
  cpus: 0.05
  mem: 32
  disk: 0
schedules:
  - {id: nightly, cron: 0 3 * * *, concurrencyPolicy: FORBID}
