/**
 * `deno task bench NAME [options]` runs the benchmark in the folder NAME.
 *
 * @module
 */
import { runNamedProgram } from "../tools/programs.ts";
import { runOnQuietMachine } from "./measure/quiet.ts";

const BENCHMARKS = {
  backup: ["the monthly cost of the S3 requests for backups", "./backup/main.ts"],
  clone: ["a first clone against pg_basebackup, and the bytes that later ones send", "./clone/main.ts"],
  compare: ["the same faults on pgraft, Patroni and pg_auto_failover", "./compare/main.ts"],
  failover: ["how long writes stop when the primary is lost", "./failover/main.ts"],
  files: ["how long Raft stalls during backups of a million files", "./files/main.ts"],
  "hot-set": ["what it costs to list and to visit a large hot set for cache warming", "./hot_set/main.ts"],
  idle: ["what idle nodes use", "./idle/main.ts"],
  large: ["a failover, a rebuild, a backup and a restore of 10 GB", "./large/main.ts"],
  memory: ["whether memory levels off in a compressed month", "./memory/main.ts"],
  operations: [
    "failover, switchover, power cut and clone of a large, busy database, against doing them by hand",
    "./operations/main.ts",
  ],
  pgbackrest: ["the CPU time of a full backup, against pgBackRest", "./pgbackrest/main.ts"],
  raft: ["replicated puts and reads, against etcd", "./raft/main.ts"],
  rebuild: ["the bytes and the time of a rebuild on a slow link, against another build", "./rebuild/main.ts"],
  recovery: [
    "how long reads take to regain their throughput on a new primary, with and without cache warming",
    "./recovery/main.ts",
  ],
  router: ["logins and queries through the router, against PgBouncer", "./router/main.ts"],
  upgrade: ["how long a major upgrade stops writes, against a bare pg_upgrade", "./upgrade/main.ts"],
} as const;
/** These count requests or bytes, so they need no quiet machine. */
const UNTIMED = ["backup", "memory"];

const [name = "", ...args] = Deno.args;
const wantsHelp = args.includes("--help") || args.includes("-h");
const run = (): Promise<void> => runNamedProgram("bench", import.meta.url, BENCHMARKS);
if (Object.hasOwn(BENCHMARKS, name) && !UNTIMED.includes(name) && !wantsHelp) await runOnQuietMachine(run);
else await run();
