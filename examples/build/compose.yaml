name: site
services:
  web:
    build: .
    ports: ["8000:8000"]
    scale: 2
    stop_grace_period: 1s
