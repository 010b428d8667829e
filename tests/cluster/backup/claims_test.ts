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
  flagsOfNode,
  makeTestTarget,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  type TestTarget,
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

/** Copies of the disks of some nodes, on a machine without a network that has the repository mounted. */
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
  start(...words: string[]): ManagedProcess {
    const script = [
      "ip link set lo up",
      this.setup,
      ...this.nodes.map(({ agent: { directory } }) => `mount --bind ${directory}c ${directory}`),
      ...this.nodes.map((node) =>
        `${NODE_LAUNCHER} ${PGRAFT_IN_SHELL} ${[...words, ...flagsOfNode(node)].map(quoteShellWord).join(" ")} &`
      ),
      "wait $!",
    ].join("\n");
    const args = ["-nimp", "--kill-child", "--mount-proc", "sh", "-ec", script];
    return startProcess({ name: "the copy", command: "unshare", args });
  }

  async recover(...words: string[]): Promise<string> {
    await using process = this.start("recover", ...words);
    return `${(await process.ended).code}: ${process.output()}`;
  }

  async serve(): Promise<void> {
    this.#serving = this.start("serve");
    await this.until("it commits", () => this.query("create table if not exists rehearsed as select 1"));
  }

  /** Uses the copy's own sockets. The paths that its nodes report lead to the original from here. */
  query(sql: string): Promise<string> {
    return Promise.any(this.nodes.map(async ({ agent, port }) => {
      using session = await connectPostgres({ place: { socket: `${agent.directory}c/run/.s.PGSQL.${port}` } });
      return `rows: ${(await session.query(sql)).rows}`;
    }));
  }

  async ctl(...words: string[]): Promise<string> {
    const { code, out, err } = await runMain(["ctl", "--api", `${this.nodes[0]?.agent.directory}c/api.sock`, ...words]);
    assertEquals(code, 0, `${out}${err}${this.#serving?.output()}`);
    return out;
  }

  until<T>(what: string, look: () => Promise<T | null>): Promise<T> {
    return until(look, { what: `on the copy, ${what}`, timeoutMs: BACKUP_WAIT_MS, longestPauseMs: 500 });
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

function withRealCluster(
  run: (cluster: PgCluster, target: TestTarget) => Promise<void>,
): () => Promise<void> {
  return async () => {
    await using target = await makeTestTarget();
    const flags = { ...LONG_TIMEOUT_FLAGS, ...target.flags, "backup-test-interval": "0" };
    await withPgCluster({ flags, parameters: { dynamic_shared_memory_type: "sysv" } }, async (cluster) => {
      await onPrimary(cluster, "create table real (n int)");
      await untilRestorable(cluster);
      await run(cluster, target);
    });
  };
}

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

function restored(cluster: PgCluster, words: string, sql = COUNT): Promise<string | null | undefined> {
  const line = `pgraft restore --preview --to latest ${words}`;
  return withPreview(cluster.node(1), line, async (session) => (await session.query(sql)).rows[0]?.[0]);
}

async function archiveId(cluster: PgCluster): Promise<string> {
  return present((await untilRestorable(cluster)).archive, "the archive").id;
}

async function untilNextClaim({ path }: TestTarget, archive: string): Promise<void> {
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
    const said = await runWithNodeFlags(flagsOfNode(cluster.node(1)), `pgraft restore --preview --to ${to}`, 1);
    for (const id of [own, other?.id]) assertMatch(said, chooseArchiveMessage(id));
  }
  const sql = `select count(*) || ' ' || (to_regclass('rehearsed') is not null) from real`;
  assertEquals(await restored(cluster, `--archive ${own}`, sql), `${ROWS} false`);
  assertEquals(await restored(cluster, `--archive ${other?.id}`, sql), "0 true");
  await runBackupCtl(cluster, "verify");
  assertEquals((await untilRestorable(cluster)).health?.problems, []);
}

Deno.test(
  needing("a rehearsed recovery starts its own archive, and the live cluster keeps the original", "unshare", "ip"),
  withRealCluster(async (cluster) => {
    const original = await archiveId(cluster);
    await using copy = await recoverOnCopy(cluster);
    await copy.serve();
    await assertSeparate(cluster, copy);
    assertEquals(await archiveId(cluster), original);
  }),
);

Deno.test(
  needing("a booted snapshot of all nodes leaves the archive, deletes nothing, and warns", "unshare", "ip"),
  withRealCluster(async (cluster, target) => {
    const original = await archiveId(cluster);
    await using copy = await Copy.of(cluster.nodes);
    await untilNextClaim(target, original);
    const files = await readdir(join(target.path, original), { recursive: true });
    await copy.serve();
    await copy.untilBackups("it warns", ({ warnings }) => warnings.join().includes(claimMessage(original)));
    await assertSeparate(cluster, copy);
    assertEquals(await archiveId(cluster), original);
    const left = await readdir(join(target.path, original), { recursive: true });
    assertEquals(files.filter((file) => !left.includes(file)), []);
  }),
);

Deno.test(
  needing("if a recent snapshot wins the claim, the live cluster is unhealthy until its full backup", "unshare", "ip"),
  withRealCluster(async (cluster, target) => {
    const original = await archiveId(cluster);
    await runBackupCtl(cluster, "setup --max-rate 2MB");
    await untilNextClaim(target, original);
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
  needing("a recovery that is rehearsed as the guide says writes nothing to the repository", "unshare", "ip"),
  withRealCluster(async (cluster, target) => {
    const setup = docBlock("docs/operate/backups.md#read-only", { "/mnt/backups/shop": target.path }).replace(
      "sudo ",
      "",
    )
      .trim();
    await writeRows(cluster);
    await using copy = await recoverOnCopy(cluster, setup);
    await copy.serve();
    assertMatch(await copy.query(COUNT), new RegExp(ROWS));
    await copy.untilBackups("it says that it can't write", ({ health }) => /Read-only/.test(`${health?.problems}`));
    await runBackupCtl(cluster, "verify");
    assertEquals((await untilRestorable(cluster)).health?.problems, []);
    assertEquals(await restored(cluster, ""), ROWS);
  }),
);
