import { join } from "node:path";
import { every, removeIfThere, systemClock } from "../../../base/mod.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { runAsNodeUser } from "../../kits/nodes/mod.ts";
import {
  flagsOfNode,
  makeTestTarget,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  untilBackups,
} from "../../kits/postgres/backup_kit.ts";
import { endAllIn } from "../../kits/postgres/cluster.ts";
import { type PgCluster, type PgNode, startPgCluster } from "../../kits/postgres/mod.ts";
import {
  configurePgBackRest,
  type PgBackRest,
  REPLICATION_RULE,
  withRecoveredCopy,
} from "../../kits/postgres/pgbackrest_kit.ts";
import { findProgram, hasProgram } from "../../kits/programs.ts";
import { type FigureColumn, formatFigure, median, tableHead, tableRow } from "../measure/figures.ts";
import { initializePgbench } from "../measure/pgbench.ts";
import { printToTerminal } from "../measure/terminal.ts";
import { parseResidentBytes } from "../measure/usage.ts";

/** A run's name, and its places, which do not exist yet. */
interface Run {
  readonly name: string;
  readonly scratch: string;
  readonly dataDir: string;
}

interface Tool {
  readonly name: string;
  backup(run: Run): Promise<unknown>;
  /** Ends when the copy is recovered to the backup's end, durable and shut down. */
  restore(run: Run): Promise<unknown>;
}

/** The seconds that a tool took in each round. */
interface Timings {
  readonly tool: Tool;
  readonly backup: number[];
  readonly restore: number[];
}

const PHASES = ["backup", "restore"] as const;
const BAR = 1;
const GROWTH_BAR_MB = 20;
const SAMPLE_MS = 50;
const COLUMNS: readonly FigureColumn[] = [
  { title: "", width: 7, isText: true },
  { title: "tool", width: 20, isText: true },
  { title: "seconds", width: 8 },
  { title: "MB/s", width: 7 },
  { title: "pgraft's rate of it", width: 20 },
  { title: "", width: 7, isText: true },
];

/** PostgreSQL syncs the whole directory before it recovers. */
function recover(dataDir: string): Promise<void> {
  return withRecoveredCopy(dataDir, () => Promise.resolve());
}

/** Returns how far a process's resident memory has grown while work ran. */
async function growthDuring(pid: number, work: () => Promise<unknown>): Promise<number> {
  const resident = (): number => parseResidentBytes(Deno.readTextFileSync(`/proc/${pid}/status`));
  const before = resident();
  let peak = before;
  const sampling = every(systemClock(), SAMPLE_MS, () => peak = Math.max(peak, resident()));
  await work().finally(() => sampling.cancel());
  return peak - before;
}

/** `growths` receives the node's growth in each backup. */
function pgraftTool(cluster: PgCluster, growths: number[]): Tool {
  const { pid } = cluster.node(1).agent.process();
  const [port, pgPort] = allocatePorts(2);
  return {
    name: "pgraft",
    backup: async ({ name }) =>
      growths.push(await growthDuring(pid, () => runBackupCtl(cluster, `create ${name} --full`))),
    restore: ({ name, scratch, dataDir }) =>
      runWithNodeFlags([
        ...flagsOfNode(cluster.node(1)),
        `--backup-key-file=${cluster.node(1).agent.directory}/backup_keys`,
        `--node-data-dir=${scratch}`,
        `--postgresql-data-dir=${dataDir}`,
        `--cluster-members=1@127.0.0.1:${port}`,
        `--raft-listen=127.0.0.1:${port}`,
        `--postgresql-listen=127.0.0.1:${pgPort}`,
        `--postgresql-advertise=127.0.0.1:${pgPort}`,
      ], `pgraft restore --to ${name}`),
  };
}

function baseBackupTools({ port }: PgNode): Tool[] {
  const program = findProgram("pg_basebackup");
  const backup = (...words: string[]): Tool["backup"] => ({ scratch }) =>
    runAsNodeUser(
      program,
      `--dbname=postgres://postgres@127.0.0.1:${port}`,
      "--checkpoint=fast",
      `--pgdata=${scratch}`,
      ...words,
    );
  const restore = (script: string): Tool["restore"] => async ({ scratch, dataDir }) => {
    await runAsNodeUser("sh", "-ec", script, "sh", scratch, dataDir);
    await recover(dataDir);
  };
  return [
    { name: "pg_basebackup", backup: backup(), restore: restore('cp -a --reflink=never "$1" "$2"') },
    {
      name: "pg_basebackup zstd:1",
      backup: backup("--format=tar", "--compress=client-zstd:1"),
      restore: restore('mkdir -m 700 "$2"; tar -xf "$1/base.tar.zst" -C "$2"; tar -xf "$1/pg_wal.tar" -C "$2/pg_wal"'),
    },
  ];
}

async function pgBackRestTool(tool: PgBackRest, node: PgNode, workers: number): Promise<Tool> {
  const processes = `--process-max=${workers}`;
  await tool.runOn(node, "stanza-create");
  return {
    name: "pgBackRest zst:1",
    backup: () => tool.runOn(node, "backup", "--type=full", processes),
    restore: async ({ dataDir }) => {
      await tool.run("restore", `--pg1-path=${dataDir}`, "--type=immediate", "--target-action=promote", processes);
      await recover(dataDir);
    },
  };
}

async function measureRound(timings: readonly Timings[], root: string, round: number): Promise<void> {
  const run = { name: `round${round}`, scratch: join(root, "scratch"), dataDir: join(root, "copy") };
  for (const timing of round % 2 === 0 ? timings : timings.toReversed()) {
    for (const phase of PHASES) {
      await runAsNodeUser("sync", "--file-system", root);
      const startMs = performance.now();
      await timing.tool[phase](run);
      timing[phase].push((performance.now() - startMs) / 1000);
    }
    await removeIfThere(run.scratch);
    await removeIfThere(run.dataDir);
  }
}

function formatRates(timings: readonly Timings[], megabytes: number): string {
  const [own] = timings;
  const rows = PHASES.flatMap((phase) =>
    timings.map((timing) => {
      const seconds = median(timing[phase]);
      const ratio = median(timing[phase].map((one, at) => one / (own?.[phase][at] ?? NaN)));
      const verdict = [formatFigure(ratio, 2), ratio >= BAR ? "reached" : "missed"];
      return tableRow(COLUMNS, [
        phase,
        timing.tool.name,
        formatFigure(seconds, 2),
        formatFigure(megabytes / seconds),
        ...timing === own ? [] : verdict,
      ]);
    })
  );
  return tableHead(COLUMNS) + rows.join("");
}

/** Measures each tool on the same idle server, from the command to its end, without encryption. */
export async function measureBackupRates(
  { scale, rounds, workers, parts }: Readonly<Record<"scale" | "rounds" | "workers", number>> & {
    readonly parts: readonly string[];
  },
  interrupted: Promise<never>,
): Promise<void> {
  await using target = await makeTestTarget();
  await using stack = new AsyncDisposableStack();
  stack.defer(() => endAllIn(target.root));
  const other = hasProgram("pgbackrest") ? await configurePgBackRest(target.root) : null;
  if (!other) await printToTerminal("Left out: pgbackrest is not on PATH\n");
  await using cluster = await startPgCluster({
    isHandWritten: true,
    size: 1,
    hba: [REPLICATION_RULE],
    flags: {
      "backup-target": target.path,
      "backup-interval": "0",
      "backup-test-interval": "0",
      "backup-workers": `${workers}`,
    },
    parameters: { autovacuum: "off", ...other && { archive_mode: "on", archive_command: other.archiveCommand } },
  });
  const node = cluster.node(1);
  const growths: number[] = [];
  const timings = [
    pgraftTool(cluster, growths),
    ...parts.includes("basebackup") ? baseBackupTools(node) : [],
    ...other ? [await pgBackRestTool(other, node, workers)] : [],
  ]
    .map((tool): Timings => ({ tool, backup: [], restore: [] }));
  await Promise.race([interrupted, initializePgbench(node.port, `${scale}`)]);
  const megabytes = Number(
    await onPrimary(cluster, "checkpoint", "select sum(pg_database_size(oid)) / 1024 ^ 2 from pg_database"),
  );
  // Neither archiver may still be busy with the WAL of the load.
  await other?.runOn(node, "check", "--archive-timeout=600");
  const nowMs = Date.now();
  await untilBackups(cluster, "the archive has caught up", ({ archive }) => (archive?.archived_at_ms ?? 0) > nowMs);
  for (let round = 0; round < rounds; round++) {
    await Promise.race([interrupted, measureRound(timings, target.root, round)]);
  }
  await printToTerminal(
    formatRates(timings, megabytes) +
      `Medians of ${rounds} runs on ${
        formatFigure(megabytes)
      } MB; pgraft and pgBackRest use ${workers} processes. Ratios are medians of the rounds' own. The bar is ${BAR}.\n` +
      `The node's own memory grew by at most ${
        formatFigure(Math.max(...growths) / 1024 ** 2)
      } MB during a backup. The bar is ${GROWTH_BAR_MB} MB.\n\n`,
  );
}
