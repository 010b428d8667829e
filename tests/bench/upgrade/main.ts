/**
 * Measures how long a major upgrade stops writes, under pgbench through a router, and compares that with a bare
 * `pg_upgrade --link` of a copy of the first database.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { join } from "node:path";
import { removeIfExists } from "../../../base/mod.ts";
import { print, printText } from "../../kits/base/print.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { chownToNodeUser } from "../../kits/nodes/mod.ts";
import { ownerOf } from "../../kits/postgres/fault_kit.ts";
import { type PgCluster, startLedger, startPgCluster } from "../../kits/postgres/mod.ts";
import { LACKS_NEW, NEW, OLD, UPGRADE_WAIT_MS, upgradeBlock } from "../../kits/postgres/upgrade_kit.ts";
import { formatFigure } from "../measure/figures.ts";
import { initializePgbench, pgbench } from "../measure/pgbench.ts";
import { runBenchmark } from "../measure/interrupt.ts";

const USAGE = `Usage: TEST_NEW_BIN_DIR=DIR deno task bench upgrade [options]

  --scales N,N  pgbench's scales; 1 is 15 MB (7,340)
  --rate N      pgbench's transactions per second (200)
`;
const TABLES = `do $$ begin for n in 1..96 loop
  execute format('create table t%s (id int primary key, note text); insert into t%1$s values (1)', n);
end loop; end $$`;

async function bareUpgradeMs(cluster: PgCluster): Promise<number> {
  const { primary } = await cluster.settled();
  const cwd = join(cluster.root, "bare");
  await Deno.mkdir(cwd);
  await chownToNodeUser(cwd);
  const run = async (dir: string, line: string): Promise<void> => {
    const [name = "", ...args] = line.split(" ");
    const { success, stdout, stderr } = await new Deno.Command(join(dir, name), {
      args,
      cwd,
      stdin: "null",
      ...ownerOf("postgres"),
    }).output();
    if (!success) {
      throw new Error(`${name} failed: ${new TextDecoder().decode(stdout)}${new TextDecoder().decode(stderr)}`);
    }
  };
  await run(
    OLD.dir,
    `pg_basebackup -h 127.0.0.1 -p ${primary.port} -U postgres -c fast -D old`,
  );
  for (const name of ["postgresql.conf", "postgresql.auto.conf"]) await Deno.writeTextFile(join(cwd, "old", name), "");
  await Deno.writeTextFile(join(cwd, "old", "pg_hba.conf"), "local all all trust\n");
  await removeIfExists(join(cwd, "old", "standby.signal"));
  await run(OLD.dir, "postgres --single -D old postgres");
  const { rows } = await primary.query("select datcollate from pg_database where datname = 'template0'");
  await run(NEW.dir, `initdb -D new -U postgres -k -E UTF8 --locale=${rows[0]?.[0]}`);
  const startMs = performance.now();
  await run(NEW.dir, `pg_upgrade --link -U postgres -b ${OLD.dir} -B ${NEW.dir} -d old -D new`);
  return performance.now() - startMs;
}

/** Returns the longest time between two commits of one client. */
async function pauseMs(cluster: PgCluster, rate: string): Promise<number> {
  const { primary } = await cluster.settled();
  const load = pgbench(primary.router.readWrite, ["-n", "-M", "prepared", "-c", "4", "-R", rate, "-T", "1000000"]);
  const output = load.output();
  await using ledger = startLedger({ hosts: cluster.routers(), writers: 1, everyMs: 10, statementMs: UPGRADE_WAIT_MS });
  try {
    printText(await runShellOnNode(primary.agent, upgradeBlock("major")));
    await ledger.untilAcknowledged(1);
  } finally {
    load.kill("SIGTERM");
  }
  const rows = ledger.rows();
  const errors = rows.filter(({ outcome }) => outcome !== "acknowledged").length +
    (new TextDecoder().decode((await output).stderr).match(/error/g) ?? []).length;
  print(`client errors: ${errors}`);
  return rows.reduce((longest, { endMs }, at) => Math.max(longest, endMs - (rows[at - 1]?.endMs ?? endMs)), 0);
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["scales", "rate"],
    default: { scales: "7,340", rate: "200" },
  });
  if (given.help || LACKS_NEW) return printText(USAGE);
  let before: { readonly name: string; readonly ms: number } | null = null;
  for (const scale of given.scales.split(",")) {
    await using cluster = await startPgCluster({
      isHandWritten: true,
      hba: ["host replication postgres 127.0.0.1/32 trust"],
      flags: { "postgresql-bin-dir": OLD.dir },
    });
    const { primary } = await cluster.settled();
    await primary.query(TABLES, UPGRADE_WAIT_MS);
    await Promise.race([interrupted, initializePgbench(primary.port, scale)]);
    before ??= { name: "a bare pg_upgrade --link", ms: await bareUpgradeMs(cluster) };
    const ms = await Promise.race([interrupted, pauseMs(cluster, given.rate)]);
    printText(
      `scale ${scale}: pause ${formatFigure(ms)} ms, ${formatFigure(ms / before.ms, 2)} times ${before.name} (${
        formatFigure(before.ms)
      } ms)\n`,
    );
    before = { name: `that at scale ${scale}`, ms };
  }
}

if (import.meta.main) await runBenchmark(main);
