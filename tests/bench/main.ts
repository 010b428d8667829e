/**
 * `deno task bench NAME [options]` runs the benchmark in the folder NAME.
 *
 * @module
 */
import { runNamedProgram } from "../tools/programs.ts";

await runNamedProgram("bench", import.meta.url, {
  backup: ["backup and restore, against pg_basebackup and pgBackRest", "./backup/main.ts"],
  compare: ["the same faults on pgraft, Patroni and pg_auto_failover", "./compare/main.ts"],
  containers: ["the image's size, and the start and failover of compose.yaml", "./containers/main.ts"],
  ctl: ["how long commands of ctl take", "./ctl/main.ts"],
  election: ["how long writes stop when the Raft leader is lost", "./election/main.ts"],
  failover: ["how long writes stop when the primary is lost", "./failover/main.ts"],
  idle: ["what idle nodes use", "./idle/main.ts"],
  layouts: ["what the loss of a zone, a second site and a switch of site cost", "./layouts/main.ts"],
  operations: [
    "failover, switchover, power cut and clone of a large, busy database, against doing them by hand",
    "./operations/main.ts",
  ],
  outages: ["which faults cause a failover, and the measured and reported downtime", "./outages/main.ts"],
  page: ["the page's speed, cost and memory", "./page/main.ts"],
  peers: ["the latency between two nodes", "./peers/main.ts"],
  raft: ["replicated puts and reads, against etcd", "./raft/main.ts"],
  "raft-core": ["the core of the Raft library", "./raft_core/main.ts", "--v8-flags=--expose-gc"],
  router: ["pgbench through the router, against HAProxy and PgBouncer", "./router/main.ts"],
  soak: ["memory, files and latency under long load", "./soak/main.ts"],
  sql: ["what the SQL functions cost", "./sql/main.ts"],
  tuning: ["pgbench on the tuned parameters, against the stock ones", "./tuning/main.ts"],
  upgrade: ["how long a major upgrade stops writes, against a bare pg_upgrade", "./upgrade/main.ts"],
});
