# Publishes the PostgreSQL ports of compose.yaml: `make compose POSTGRES_PORTS=1`. They are not
# published by default, because PostgreSQL itself may be running on the machine.

services:
  breccia-1:
    ports: ["127.0.0.1:5432:5432"]
  breccia-2:
    ports: ["127.0.0.1:5433:5432"]
  breccia-3:
    ports: ["127.0.0.1:5434:5432"]
