/**
 * Checks that the memory of three nodes levels off under light load: a writer, new sessions through the routers,
 * monitoring requests, WAL archiving and scheduled backups. The nodes run the bundle, set up by `pgraft init`.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { setTimeout as delay } from "node:timers/promises";
import { messageOf, present } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { print, printText } from "../../kits/base/print.ts";
import { makeTestTarget } from "../../kits/postgres/backup_kit.ts";
import { connectPostgres, type PgCluster, type PgNode, startLedger, startPgCluster } from "../../kits/postgres/mod.ts";
import { commandOrBundle } from "../measure/bundle.ts";
import { formatFigure, median, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { secondHalfGrowth } from "./growth.ts";

const USAGE = `Usage: deno task bench memory [options]

  --minutes N      the duration (120)
  --command WORDS  the program under test, up to "serve" (a new bundle)
`;

const MAX_GROWTH = 0.05;
const WRITE_EVERY_MS = 500;
/** Each step opens two sessions on one node, scrapes that node, and samples the memory of all nodes. */
const STEP_MS = 4000;
const STEPS_PER_MINUTE = 60_000 / STEP_MS;
const MAX_BACKUP_INTERVAL_SECONDS = 300;
/** A short run takes its backups more often. */
const MIN_BACKUPS = 4;
const MAX_ARCHIVE_LAG_MS = 60_000;
/** The share of steps and of writes that may fail, such as by a timeout on a busy machine. */
const MAX_FAILED_SHARE = 0.01;
/** Column titles, and their fields in /proc/PID/status. */
const MEMORY_FIELDS = { RSS: "VmRSS", anonymous: "RssAnon" };

function readMegabytes({ agent }: PgNode, field: string): number {
  if (!agent.isUp()) throw new Error(`Node ${agent.id} has exited\n${agent.output()}`);
  const status = Deno.readTextFileSync(`/proc/${agent.process().pid}/status`);
  return Number(new RegExp(`^${field}:\\s+(\\d+) kB$`, "m").exec(status)?.[1]) * 1024 / 1_000_000;
}

async function visit({ router, agent }: PgNode): Promise<void> {
  for (const port of [router.readWrite, router.readOnly]) {
    using session = await connectPostgres({ place: { host: "127.0.0.1", port, user: "app" } });
    await session.query("select 1");
  }
  for (const path of ["/metrics", "/v1/cluster"]) await agent.client.read(path);
}

function check(isMet: boolean, text: string): void {
  print(`${isMet ? "ok    " : "FAILED"} ${text}`);
  if (!isMet) Deno.exitCode = 1;
}

async function soak(cluster: PgCluster, minutes: number, backupSeconds: number): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  const readBackups = (): Promise<BackupsJson> => primary.agent.client.read("/v1/backups");
  const series = cluster.nodes.flatMap((node) =>
    Object.entries(MEMORY_FIELDS).map(([name, field]) => (
      { title: `node${node.id} ${name}`, node, field, samples: new Array<number>() }
    ))
  );
  const titles = ["minute", ...series.map(({ title }) => title), "backups"];
  const columns = titles.map((title) => ({ title, width: title.length + 1 }));
  printText(`Each minute's median in MB; node${primary.id} is the primary\n${tableHead(columns)}`);

  await using ledger = startLedger({ hosts: cluster.routers(), writers: 1, everyMs: WRITE_EVERY_MS });
  // Old backups expire during the run.
  const backupIds = new Set<string>();
  const steps = minutes * STEPS_PER_MINUTE;
  const startMs = performance.now();
  let failedSteps = 0;
  for (let step = 1; step <= steps; step++) {
    await delay(Math.max(0, startMs + step * STEP_MS - performance.now()));
    for (const { node, field, samples } of series) samples.push(readMegabytes(node, field));
    try {
      if (step % STEPS_PER_MINUTE === 0) {
        for (const { id } of (await readBackups()).backups) backupIds.add(id);
        const medians = series.map(({ samples }) => formatFigure(median(samples.slice(-STEPS_PER_MINUTE)), 1));
        printText(tableRow(columns, [String(step / STEPS_PER_MINUTE), ...medians, String(backupIds.size)]));
      }
      await visit(present(cluster.nodes[step % cluster.nodes.length], "a node"));
    } catch (error) {
      failedSteps++;
      print(`Step ${step} failed: ${messageOf(error)}`);
    }
  }

  print(`\nGrowth in the second half (bar: ${MAX_GROWTH * 100}%)`);
  for (const { title, samples } of series) {
    const { halfway, end, growth } = secondHalfGrowth(samples);
    const [from, to, percent] = [halfway, end, growth * 100].map((value) => formatFigure(value, 1));
    check(growth <= MAX_GROWTH, `${title}: ${from} to ${to} MB, ${percent}%`);
  }
  check((await cluster.opened()).epoch === epoch, "no failover");
  const due = Math.floor(minutes * 60 / backupSeconds);
  // The last one may still be running.
  check(backupIds.size >= due - 1, `${backupIds.size} backups completed in ${due} intervals`);
  const { archive } = await readBackups();
  const lagMs = Date.now() - (archive?.archived_at_ms ?? NaN);
  check(lagMs <= MAX_ARCHIVE_LAG_MS, `WAL is archived up to ${formatFigure(lagMs / 1000)} s ago`);
  check(failedSteps <= steps * MAX_FAILED_SHARE, `${failedSteps} of ${steps} steps with logins and scrapes failed`);
  const writes = ledger.rows().length;
  const failedWrites = ledger.rows().filter(({ outcome }) => outcome !== "acknowledged").length;
  check(failedWrites < writes * MAX_FAILED_SHARE, `${failedWrites} of ${writes} writes failed`);
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, { boolean: ["help"], string: ["minutes", "command"], alias: { help: "h" } });
  if (given.help) return printText(USAGE);
  const minutes = Number(given.minutes ?? 120);
  if (!Number.isInteger(minutes) || minutes < 1) throw new Error("--minutes takes a positive integer");
  const backupSeconds = Math.min(MAX_BACKUP_INTERVAL_SECONDS, minutes * 60 / MIN_BACKUPS);
  await using stack = new AsyncDisposableStack();
  const command = await commandOrBundle(given.command, stack);
  const flags = {
    "backup-repository": stack.use(await makeTestTarget()).path,
    "backup-interval": `${backupSeconds}s`,
    "backup-full-interval": `${2 * backupSeconds}s`,
    "backup-keep-for": `${MIN_BACKUPS * backupSeconds}s`,
  };
  const cluster = stack.use(await startPgCluster({ command, flags }));
  await Promise.race([interrupted, soak(cluster, minutes, backupSeconds)]);
}

await runBenchmark(main);
// An interrupted run would continue with its removed cluster.
Deno.exit();
