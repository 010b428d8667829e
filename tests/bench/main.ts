/**
 * `deno task bench NAME [options]` runs the benchmark in the folder NAME.
 *
 * @module
 */
import { runNamedProgram } from "../tools/programs.ts";

await runNamedProgram("bench", import.meta.url, {
  backup: ["the monthly cost of the S3 requests for backups", "./backup/main.ts"],
  compare: ["the same faults on pgraft, Patroni and pg_auto_failover", "./compare/main.ts"],
  failover: ["how long writes stop when the primary is lost", "./failover/main.ts"],
  idle: ["what idle nodes use", "./idle/main.ts"],
  operations: [
    "failover, switchover, power cut and clone of a large, busy database, against doing them by hand",
    "./operations/main.ts",
  ],
  outages: ["which faults cause a failover, and the measured and reported downtime", "./outages/main.ts"],
  raft: ["replicated puts and reads, against etcd", "./raft/main.ts"],
  router: ["pgbench through the router, against HAProxy and PgBouncer", "./router/main.ts"],
  soak: ["memory, files and latency under long load", "./soak/main.ts"],
  upgrade: ["how long a major upgrade stops writes, against a bare pg_upgrade", "./upgrade/main.ts"],
});
