import { assert, assertEquals } from "@std/assert";
import { basename, join } from "node:path";
import { listNames, present, readCommandLine } from "../../../base/mod.ts";
import { generateBackupKey } from "../../../server/backup/key_files.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { runMain } from "../cli/cli_kit.ts";
import { saveDocOutput } from "../doc_output.ts";
import { chownToNodeUser, type ManagedProcess, RUN_PGRAFT, startProcess, until } from "../nodes/mod.ts";
import { type PgCluster, type PgClusterOptions, withPgCluster } from "./cluster.ts";
import type { LedgerRow } from "./ledger.ts";
import { ctlSocketOf, tryCtl } from "./live_ctl_kit.ts";
import type { PgNode } from "./node.ts";
import { connectPostgres, type WireConnection } from "./wire.ts";

/** The limit for a backup or a restore on a busy machine. */
export const BACKUP_WAIT_MS = 240_000;
const MAX_TRIES = 5;

/** A directory that all nodes share. */
export interface TestRepository extends AsyncDisposable {
  /** Its parent, for other files of the test. */
  readonly root: string;
  readonly path: string;
  /** The settings that name it. */
  readonly flags: Readonly<Record<string, string>>;
  readonly keyFile: string;
  /** Those, and the key file, so that another cluster can restore from it. */
  readonly encryptedFlags: Readonly<Record<string, string>>;
  setBlocked(isBlocked: boolean): Promise<void>;
}

export async function createTestRepository(): Promise<TestRepository> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-target-" });
  const [path, key] = [join(root, "target"), join(root, "key")];
  await Deno.mkdir(path);
  await Deno.writeTextFile(key, generateBackupKey().secret, { mode: 0o600 });
  await chownToNodeUser(root);
  const setBlocked = (isBlocked: boolean): Promise<void> => Deno.chmod(path, isBlocked ? 0 : 0o700);
  // No scheduled job falls into a test but the first ones.
  const flags = {
    "backup-repository": path,
    "backup-upload-interval": "1s",
    "backup-start-time": new Date(Date.now() - 3_600_000).toISOString().slice(11, 16),
  };
  return {
    root,
    path,
    flags,
    keyFile: key,
    encryptedFlags: { ...flags, "backup-key-file": key },
    setBlocked,
    [Symbol.asyncDispose]: () => setBlocked(false).then(() => Deno.remove(root, { recursive: true })),
  };
}

/**
 * Returns a node's command line with a copy of Deno in a directory. The nodes' user may be unable to run the original,
 * as under /root, and a node would then do the work of its backup workers itself.
 */
export async function commandWithWorkers(directory: string): Promise<string[]> {
  const deno = join(directory, "deno");
  await Deno.copyFile(Deno.execPath(), deno);
  return [deno, ...RUN_PGRAFT];
}

/** Waits until the first running node says something of the backups. */
export function untilBackups(
  cluster: PgCluster,
  what: string,
  holds: (backups: BackupsJson) => unknown,
): Promise<BackupsJson> {
  return until(async () => {
    const { id } = present(cluster.cluster.up()[0], "a running node");
    const { out } = await runMain(["ctl", "--api", ctlSocketOf(cluster, id), "backup", "list", "--json"]);
    assert(holds(JSON.parse(out)), out);
    return JSON.parse(out);
  }, { what, timeoutMs: BACKUP_WAIT_MS, longestPauseMs: 300 });
}

/** Waits until all that is committed now can be restored, and no job runs. */
export function untilRestorable(cluster: PgCluster): Promise<BackupsJson> {
  const nowMs = Date.now();
  return untilBackups(
    cluster,
    "the present can be restored",
    ({ archive, jobs }) =>
      archive?.restorable_from_ms && (archive.archived_at_ms ?? 0) > nowMs &&
      jobs.every(({ state }) => state === "done" || state === "failed"),
  );
}

/** Runs `ctl backup …`. A busy machine can change the primary, which ends a backup; then it is run again. */
export async function runBackupCtl(cluster: PgCluster, line: string): Promise<string> {
  for (let tries = 1;; tries++) {
    const { epoch } = await cluster.settled();
    const { code, out, err } = await tryCtl(cluster, `backup ${line} -t ${BACKUP_WAIT_MS / 1000}`);
    if (code === 0) return out;
    assert(tries < MAX_TRIES && (await cluster.settled()).epoch !== epoch, `${line}: ${out}${err}`);
  }
}

/** Runs statements on the primary, and returns the first value. */
export async function onPrimary(cluster: PgCluster, ...statements: string[]): Promise<string> {
  using session = await until(async () => (await cluster.untilWritable()).primary.connect(), {
    what: "the primary lets a client in",
    timeoutMs: BACKUP_WAIT_MS,
  });
  let value = "";
  for (const statement of statements) {
    value = (await session.query(statement, BACKUP_WAIT_MS)).rows[0]?.[0] ?? "";
  }
  return value;
}

/** Finishes so many WAL segments. */
export async function finishSegments(cluster: PgCluster, count: number): Promise<void> {
  await onPrimary(
    cluster,
    ...Array(count).fill(["select pg_switch_wal()", "select pg_logical_emit_message(true, 'test', '')"]).flat(),
  );
}

/** Lists the keys of the WAL objects in an archive's directory, by their start position. */
export async function listWalKeys(archiveDir: string): Promise<string[]> {
  const keys: string[] = [];
  for (const folder of await listNames(join(archiveDir, "wal"))) {
    for (const name of await listNames(join(archiveDir, "wal", folder))) keys.push(`wal/${folder}/${name}`);
  }
  return keys.sort((a, b) => basename(a).localeCompare(basename(b)));
}

/** The flags of a running node. */
export function flagsOfNode({ agent }: PgNode): string[] {
  const words = readCommandLine(agent.process().pid);
  return words.slice(words.indexOf("serve") + 1).filter(Boolean);
}

/** Starts one line of `pgraft` as on the machine of a node with these flags. */
export function startWithNodeFlags(flags: readonly string[], line: string): ManagedProcess {
  const env = Object.fromEntries(flags.map((flag) => {
    const [, name = "", value = ""] = /^--([^=]+)=(.*)/.exec(flag) ?? [];
    return [`PGRAFT_${name.toUpperCase().replaceAll("-", "_")}`, value];
  }));
  return startProcess({
    name: line,
    command: "sh",
    args: ["-c", line.replace(/^(sudo )?pgraft/, 'exec "$@"'), "sh", Deno.execPath(), ...RUN_PGRAFT],
    env,
  });
}

/** Runs such a line to its end, and returns its output. */
export async function runWithNodeFlags(flags: readonly string[], line: string, code = 0): Promise<string> {
  await using process = startWithNodeFlags(flags, line);
  await until(process.status, { what: `${line} ends`, timeoutMs: 3 * BACKUP_WAIT_MS });
  const ended = await process.ended;
  await saveDocOutput([line], ended.code, process.output());
  assertEquals(ended.code, code, process.output());
  return process.output();
}

/** Opens a preview by such a line, on a running node or with a node's flags, and ends it as Ctrl-C does. */
export async function withPreview<T>(
  node: PgNode | string[],
  line: string,
  run: (session: WireConnection, socketDir: string) => Promise<T>,
): Promise<T> {
  await using process = startWithNodeFlags(Array.isArray(node) ? node : flagsOfNode(node), line);
  const [, socketDir = "", port] = await until(() => /psql -h (\S+) -p (\d+) /.exec(process.output()), {
    what: "the preview is open",
    timeoutMs: BACKUP_WAIT_MS,
    abortIf: () => process.status() && new Error(process.output()),
  });
  using session = await connectPostgres({ address: { socket: join(socketDir, `.s.PGSQL.${port}`) } });
  const result = await run(session, socketDir);
  process.signal("SIGINT");
  assertEquals((await process.ended).code, 0, process.output());
  return result;
}

/** Runs a line of `pgraft restore` on the initial members of a new cluster, and starts it. */
export function withRestoredCluster(
  options: PgClusterOptions,
  line: string,
  run: (cluster: PgCluster) => Promise<void>,
): Promise<void> {
  const beforeStart = async (flags: readonly string[]): Promise<void> => void await runWithNodeFlags(flags, line);
  return withPgCluster({ ...options, beforeStart, settle: false, readyTimeoutMs: BACKUP_WAIT_MS }, run);
}

/** Asserts that a cluster has each of these rows that was acknowledged, once. */
export async function assertHasRows(cluster: PgCluster, rows: readonly LedgerRow[]): Promise<void> {
  const found =
    (await onPrimary(cluster, "select string_agg(writer || '.' || number, ' ') from ledger where writer > 0")).split(
      " ",
    );
  const there = new Set(found);
  assertEquals(there.size, found.length);
  assertEquals(
    rows.filter(({ outcome, writer, number }) => outcome === "acknowledged" && !there.has(`${writer}.${number}`)),
    [],
  );
}

/** A point in time, for a restore command and on the monotonic clock of a ledger. */
export interface LedgerTime {
  readonly iso: string;
  readonly earliestMs: number;
  readonly latestMs: number;
}

export function currentLedgerTime(): LedgerTime {
  // A date is truncated to the millisecond.
  return { earliestMs: performance.now() - 1, iso: new Date().toISOString(), latestMs: performance.now() + 1 };
}

/** Asserts that a restored database has every row that was acknowledged before a time, and none that was sent later. */
export async function assertLedgerAt(
  session: WireConnection,
  rows: readonly LedgerRow[],
  time: LedgerTime,
): Promise<void> {
  const found = new Set((await session.query("select writer || '.' || number from ledger")).rows.flat());
  const isRestored = ({ writer, number }: LedgerRow): boolean => found.has(`${writer}.${number}`);
  const earlier = rows.filter(({ outcome, endMs }) => outcome === "acknowledged" && endMs < time.earliestMs);
  const later = rows.filter(({ sentMs }) => sentMs > time.latestMs);
  assert(earlier.length > 0 && later.length > 0);
  assertEquals(earlier.filter((row) => !isRestored(row)), [], `Missing at ${time.iso}`);
  assertEquals(later.filter(isRestored), [], `Sent after ${time.iso}`);
}
