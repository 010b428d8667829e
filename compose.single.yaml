# A single node without failover. To scale to three nodes, start compose.yaml instead; pg1 keeps its data.
services:
  pg1:
    extends: { file: compose.yaml, service: pg1 }
    environment:
      PGRAFT_NODES: pg1
  router:
    extends: { file: compose.yaml, service: router }
    environment:
      PGRAFT_ROUTER_API: https://pg1:8008
  router-files:
    extends: { file: compose.yaml, service: router-files }
  upgrade:
    extends: { file: compose.yaml, service: upgrade }

volumes:
  pg1:
  backups:
  router:
  socket:
