/**
 * Tests that a cloned cluster, such as a booted disk snapshot, cannot damage the archive of the original. A cluster
 * owns an archive through a claim in the repository, which it renews periodically.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { readdir } from "node:fs/promises";
import { join } from "node:path";
import { listNames, present, quoteShellWord } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { type ManagedProcess, NODE_LAUNCHER, PGRAFT_IN_SHELL, startProcess, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  flagsOfNode,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  type TestRepository,
  untilBackups,
  untilRestorable,
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { connectPostgres } from "../../kits/postgres/wire.ts";
import { needing } from "../../kits/programs.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";

const chooseArchiveMessage = (archive: string | undefined): RegExp =>
  new RegExp(`with --archive:[^]*archive ${archive}: `);
const claimMessage = (archive: string | undefined): string => `ownership of archive ${archive}`;

const ROWS = "3000";
const COUNT = "select count(*) from real";

/** A snapshot of some nodes' disks, booted in namespaces that have the repository but no network. */
class Copy implements AsyncDisposable {
  #serving: ManagedProcess | null = null;

  private constructor(readonly nodes: readonly PgNode[], readonly setup: string) {}

  /** Takes a crash-consistent snapshot. `setup` runs on that machine before each command. */
  static async of(nodes: readonly PgNode[], setup = "true"): Promise<Copy> {
    const script =
      'for one; do cp -a "$one" "$one"c; find "$one"c -name "*.pid" -delete -o -name ".s.PGSQL*" -delete; done';
    const directories = nodes.map(({ agent }) => agent.directory);
    for (const node of nodes) node.freeze();
    const { success } = await new Deno.Command("sh", { args: ["-ec", script, "sh", ...directories] }).output();
    for (const node of nodes) node.thaw();
    assert(success);
    return new Copy(nodes, setup);
  }

  /** Runs a command on each node, with the copies mounted over the originals. */
  start(...args: string[]): ManagedProcess {
    const script = [
      "ip link set lo up",
      this.setup,
      ...this.nodes.map(({ agent: { directory } }) => `mount --bind ${directory}c ${directory}`),
      ...this.nodes.map((node) =>
        `${NODE_LAUNCHER} ${PGRAFT_IN_SHELL} ${[...args, ...flagsOfNode(node)].map(quoteShellWord).join(" ")} &`
      ),
      "wait $!",
    ].join("\n");
    const unshareArgs = ["-nimp", "--kill-child", "--mount-proc", "sh", "-ec", script];
    return startProcess({ name: "the copy", command: "unshare", args: unshareArgs });
  }

  /** Runs `pgraft recover`, and returns "EXIT_CODE: OUTPUT". */
  async recover(...args: string[]): Promise<string> {
    await using process = this.start("recover", ...args);
    return `${(await process.ended).code}: ${process.output()}`;
  }

  async serve(): Promise<void> {
    this.#serving = this.start("serve");
    await this.until("it commits", () => this.query("create table if not exists rehearsed as select 1"));
  }

  /** Uses the copy's own sockets. The paths that its nodes report lead to the original from here. */
  query(sql: string): Promise<string> {
    return Promise.any(this.nodes.map(async ({ agent, port }) => {
      using session = await connectPostgres({ address: { socket: `${agent.directory}c/run/.s.PGSQL.${port}` } });
      return `rows: ${(await session.query(sql)).rows}`;
    }));
  }

  async ctl(...args: string[]): Promise<string> {
    const { code, out, err } = await runMain(["ctl", "--api", `${this.nodes[0]?.agent.directory}c/api.sock`, ...args]);
    assertEquals(code, 0, `${out}${err}${this.#serving?.output()}`);
    return out;
  }

  until<T>(what: string, probe: () => Promise<T | null>): Promise<T> {
    return until(probe, { what: `on the copy, ${what}`, timeoutMs: BACKUP_WAIT_MS, longestPauseMs: 500 });
  }

  untilBackups(what: string, holds: (backups: BackupsJson) => unknown): Promise<BackupsJson> {
    return this.until(what, async () => {
      const out = await this.ctl("backup", "list", "--json");
      assert(holds(JSON.parse(out)), out);
      return JSON.parse(out);
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using serving = this.#serving;
    serving?.signal("SIGKILL");
  }
}

/** Returns a test body that runs with a live cluster, which has a first backup and the empty table `real`. */
function withLiveCluster(
  run: (cluster: PgCluster, repository: TestRepository) => Promise<void>,
): () => Promise<void> {
  return async () => {
    await using repository = await createTestRepository();
    const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, "backup-test-interval": "0" };
    await withPgCluster({ flags, parameters: { dynamic_shared_memory_type: "sysv" } }, async (cluster) => {
      await onPrimary(cluster, "create table real (n int)");
      await untilRestorable(cluster);
      await run(cluster, repository);
    });
  };
}

/** Snapshots a standby and recovers it as a cluster of its own, while the original keeps writing. */
async function recoverOnCopy(cluster: PgCluster, setup?: string): Promise<Copy> {
  const standby = present((await cluster.standbys())[0], "a standby");
  const copy = await Copy.of([standby], setup);
  const lost = `--lost=${cluster.nodes.filter((node) => node !== standby).map(({ id }) => id)}`;
  await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 100 });
  await ledger.untilAcknowledged(1);
  assertMatch(await copy.recover(lost), ARCHIVE.stillGrowing);
  assertMatch(await copy.recover(lost, "--skip-archive"), /^0: /);
  return copy;
}

async function writeRows(cluster: PgCluster): Promise<void> {
  await onPrimary(cluster, `insert into real select generate_series(1, ${ROWS})`);
  const nowMs = Date.now();
  await untilBackups(cluster, "the rows are archived", ({ archive }) => (archive?.archived_at_ms ?? 0) > nowMs);
}

/** Restores the latest state as a preview, and returns the first value of the query. */
function queryRestored(cluster: PgCluster, options: string, sql = COUNT): Promise<string | null | undefined> {
  const line = `pgraft restore --preview --to latest ${options}`;
  return withPreview(cluster.node(1), line, async (session) => (await session.query(sql)).rows[0]?.[0]);
}

async function archiveId(cluster: PgCluster): Promise<string> {
  return present((await untilRestorable(cluster)).archive, "the archive").id;
}

async function untilNextClaim({ path }: TestRepository, archive: string): Promise<void> {
  const count = async (): Promise<number> => (await listNames(join(path, archive, "claims"))).length;
  const before = await count();
  await until(async () => await count() > before || null, { what: "the claim is renewed", timeoutMs: BACKUP_WAIT_MS });
}

/** Each cluster has an archive with its own commits only, and a restore must be told which to use. */
async function assertSeparate(cluster: PgCluster, copy: Copy): Promise<void> {
  await writeRows(cluster);
  const own = await archiveId(cluster);
  const nowMs = Date.now();
  const { archive: other } = await copy.untilBackups(
    "it is restorable",
    ({ archive }) => archive?.restorable_from_ms && (archive.archived_at_ms ?? 0) > nowMs,
  );

  for (const to of ["latest", new Date(nowMs).toISOString()]) {
    const refusal = await runWithNodeFlags(flagsOfNode(cluster.node(1)), `pgraft restore --preview --to ${to}`, 1);
    for (const id of [own, other?.id]) assertMatch(refusal, chooseArchiveMessage(id));
  }

  const sql = `select count(*) || ' ' || (to_regclass('rehearsed') is not null) from real`;
  assertEquals(await queryRestored(cluster, `--archive ${own}`, sql), `${ROWS} false`);
  assertEquals(await queryRestored(cluster, `--archive ${other?.id}`, sql), "0 true");

  await runBackupCtl(cluster, "verify");
  assertEquals((await untilRestorable(cluster)).health?.problems, []);
}

Deno.test(
  needing("a rehearsed recovery starts its own archive, and the live cluster keeps the original", "unshare", "ip"),
  withLiveCluster(async (cluster) => {
    const original = await archiveId(cluster);

    await using copy = await recoverOnCopy(cluster);
    await copy.serve();

    await assertSeparate(cluster, copy);
    assertEquals(await archiveId(cluster), original);
  }),
);

Deno.test(
  needing("a booted snapshot of all nodes gives up the archive, deletes nothing, and warns", "unshare", "ip"),
  withLiveCluster(async (cluster, repository) => {
    const original = await archiveId(cluster);
    await using copy = await Copy.of(cluster.nodes);
    // Renewing the claim makes the snapshot's own claim outdated.
    await untilNextClaim(repository, original);
    const files = await readdir(join(repository.path, original), { recursive: true });

    await copy.serve();

    await copy.untilBackups("it warns", ({ warnings }) => warnings.join().includes(claimMessage(original)));
    await assertSeparate(cluster, copy);
    assertEquals(await archiveId(cluster), original);
    const remaining = await readdir(join(repository.path, original), { recursive: true });
    assertEquals(files.filter((file) => !remaining.includes(file)), []);
  }),
);

Deno.test(
  needing("if a recent snapshot wins the claim, the live cluster is unhealthy until its full backup", "unshare", "ip"),
  withLiveCluster(async (cluster, repository) => {
    const original = await archiveId(cluster);
    // The rate limit keeps the full backup running long enough to observe.
    await runBackupCtl(cluster, "setup --max-rate 2MB");
    await untilNextClaim(repository, original);

    // This snapshot has the latest claim, and renews it before the live cluster does.
    await using copy = await Copy.of(cluster.nodes);
    await copy.serve();

    const { health, warnings } = await untilBackups(
      cluster,
      "a full backup runs in a new archive",
      ({ archive, jobs }) => archive?.id !== original && jobs[0]?.kind === "full" && jobs[0].state === "running",
    );
    assertMatch(`${health?.problems} ${warnings}`, /Waiting for the first base backup.*lost ownership/);
    assertEquals((await tryCtl(cluster, "health")).code, 1);
    await assertSeparate(cluster, copy);
  }),
);

Deno.test(
  needing("a recovery rehearsal that follows the guide writes nothing to the repository", "unshare", "ip"),
  withLiveCluster(async (cluster, repository) => {
    const mountReadOnly = docBlock("docs/operate/backups.md#read-only", { "/mnt/backups/shop": repository.path });
    const setup = mountReadOnly.replace("sudo ", "").trim();
    await writeRows(cluster);

    await using copy = await recoverOnCopy(cluster, setup);
    await copy.serve();

    assertMatch(await copy.query(COUNT), new RegExp(ROWS));
    await copy.untilBackups(
      "it reports the read-only repository",
      ({ health }) => /Read-only/.test(`${health?.problems}`),
    );

    await runBackupCtl(cluster, "verify");
    assertEquals((await untilRestorable(cluster)).health?.problems, []);
    assertEquals(await queryRestored(cluster, ""), ROWS);
  }),
);
