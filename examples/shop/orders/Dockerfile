ARG BASE=debian:12-slim

FROM $BASE AS build
RUN apt-get update && apt-get install -y --no-install-recommends default-jdk-headless
COPY src /src
RUN javac -d /classes /src/shop/orders/*.java && cp /src/shop/orders/schema.sql /classes/shop/orders/

FROM $BASE
RUN apt-get update && apt-get install -y --no-install-recommends default-jre-headless libpostgresql-jdbc-java \
    && rm -rf /var/lib/apt/lists/*
COPY --from=build /classes /app
USER nobody
CMD ["java", "-cp", "/app:/usr/share/java/postgresql.jar", "shop.orders.Main"]
