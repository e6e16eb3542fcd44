# Three networks, one of them internal. Each service answers with its name.
name: shop
x-server: &server
  image: busybox
  command: [sh, -c, 'echo $$NAME >/tmp/index.html; exec busybox httpd -f -h /tmp']
  restart: always
  stop_grace_period: 1s
services:
  web: {<<: *server, environment: {NAME: web}, networks: [front]}
  api: {<<: *server, environment: {NAME: api}, networks: [front, back]}
  db: {<<: *server, environment: {NAME: db}, networks: [back], ports: ["5432:80"]}
  cron: {<<: *server, environment: {NAME: cron}, networks: [back, ops]}
  admin: {<<: *server, environment: {NAME: admin}, networks: [ops]}
networks:
  front:
  back: {internal: true}
  ops:
