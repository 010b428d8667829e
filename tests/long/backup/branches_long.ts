import { assert, assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { type ManagedProcess, RUN_PGRAFT, startProcess, until } from "../../kits/nodes/mod.ts";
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
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { needing } from "../../kits/programs.ts";

const ROWS = "3000";
const COUNT = "select count(*) from real";

/** A copy of a member's disk on a machine without a network, which has the target mounted. */
class Copy implements AsyncDisposable {
  #serving: ManagedProcess | null = null;

  private constructor(readonly directory: string, readonly flags: readonly string[], readonly setup: string) {}

  /** `setup` runs on that machine before each command. */
  static async of(node: PgNode, setup = "true"): Promise<Copy> {
    const { directory, configFile } = node.agent;
    const copy = `${directory}c`;
    const flags = flagsOfNode(node).map((flag) => flag.replace(configFile, `${configFile}c`));
    const script = 'cp -a "$1" "$1c"; cp -a "$2" "$2c"; sed -i "s|$1|$1c|" "$2c"';
    await node.kill();
    assert((await new Deno.Command("sh", { args: ["-ec", script, "sh", directory, configFile] }).output()).success);
    node.restart();
    return new Copy(copy, flags, setup);
  }

  start(...words: string[]): ManagedProcess {
    const script = `ip link set lo up; ${this.setup}; exec "$@"`;
    const line = [Deno.execPath(), ...RUN_PGRAFT, ...words, ...this.flags];
    return startProcess({ name: "the copy", command: "unshare", args: ["-nim", "sh", "-ec", script, "sh", ...line] });
  }

  async recover(lost: readonly PgNode[]): Promise<void> {
    await using process = this.start("recover", "--skip-archive", `--lost=${lost.map(({ id }) => id)}`);
    assertEquals((await process.ended).code, 0, process.output());
  }

  async serve(): Promise<void> {
    this.#serving = this.start("serve");
    await this.until("it commits", () => this.ctl("query", "create table if not exists practised as select 1"));
  }

  async ctl(...words: string[]): Promise<string> {
    const { code, out, err } = await runMain(["ctl", "--api", join(this.directory, "api.sock"), ...words]);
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
    if (this.#serving === null) return;
    await using _serving = this.#serving;
    this.#serving = null;
    await using stopping = this.start("stop", "--postgres");
    await stopping.ended;
  }
}

function withRealCluster(
  size: number,
  run: (cluster: PgCluster, target: TestTarget) => Promise<void>,
): () => Promise<void> {
  return async () => {
    await using target = await makeTestTarget();
    const flags = { ...LONG_TIMEOUT_FLAGS, ...target.flags, "backup-test-interval": "0" };
    await withPgCluster({ size, flags }, async (cluster) => {
      await onPrimary(cluster, "create table real (n int)");
      await untilRestorable(cluster);
      await run(cluster, target);
    });
  };
}

async function recoverOnCopy(cluster: PgCluster, setup?: string): Promise<Copy> {
  const standby = present((await cluster.standbys())[0], "a standby");
  const copy = await Copy.of(standby, setup);
  await copy.recover(cluster.nodes.filter((node) => node !== standby));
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

/** Waits until the cluster names a rival, and checks what it and a restore then say. Returns both IDs. */
async function assertContested(cluster: PgCluster): Promise<[own: string, rival: string]> {
  const { archive } = await untilBackups(cluster, "it sees the rival", ({ archive }) => archive?.rival_branches[0]);
  const [own = "", rival = ""] = [archive?.branch, archive?.rival_branches[0]];
  const health = await tryCtl(cluster, "health");
  assert(health.code !== 0);
  assertMatch(health.out, new RegExp(`${own}[^]*${rival}[^]*backup\\s+choose`));
  assertNotMatch(health.out, /Restorable/);
  for (const line of ["restore --preview --to latest", `ctl rescue --time ${new Date().toISOString()}`]) {
    const said = await runWithNodeFlags(flagsOfNode(cluster.node(1)), `pgraft ${line}`, 1);
    assertMatch(said, new RegExp(`--branch[^]*branch ${own}[^]*branch ${rival}`));
  }
  return [own, rival];
}

async function choose(cluster: PgCluster, branch: string): Promise<void> {
  await runCtl(
    cluster,
    docBlock("docs/disasters/two-clusters.md#choose", { "5c1e07ab": branch }).trim().replace("sudo pgraft ctl ", ""),
  );
  await untilRestorable(cluster);
}

async function timelinesIn({ path }: TestTarget, archive = ""): Promise<string[]> {
  return (await listNames(join(path, archive, "history"))).toSorted();
}

Deno.test(
  needing("a recovery on a copy leaves the archive to the cluster that runs, and both say so", "unshare", "ip"),
  withRealCluster(3, async (cluster, target) => {
    await using copy = await recoverOnCopy(cluster);
    const { archive } = await untilRestorable(cluster);
    const timelines = await timelinesIn(target, archive?.id);
    await copy.serve();
    const [own] = await assertContested(cluster);
    // The real cluster is idle for longer than a new branch waits.
    await copy.until(
      "it has waited",
      async () =>
        (await listNames(join(target.path, archive?.id ?? "", "heartbeats"))).some((name) =>
          !name.startsWith(own) && parseInt(name.split("-")[1] ?? "", 16) > 6
        ) || null,
    );
    await copy.untilBackups("it names the rival", ({ health }) => health?.problems.join().includes(own));
    assertEquals(await timelinesIn(target, archive?.id), timelines);
    await writeRows(cluster);
    await runBackupCtl(cluster, "create --full");
    assertMatch(
      (await tryCtl(cluster, `backup delete ${(await untilBackups(cluster, "", () => true)).backups[0]?.id} --yes`))
        .err,
      /Another cluster/,
    );
    assertEquals(await restored(cluster, `--branch ${own}`), ROWS);
    await copy[Symbol.asyncDispose]();
    await choose(cluster, own);
    assertEquals(await restored(cluster, ""), ROWS);
    await runBackupCtl(cluster, "verify");
  }),
);

Deno.test(
  needing("a copy that went on while the cluster was off has a branch beside the cluster's", "unshare", "ip"),
  withRealCluster(3, async (cluster) => {
    await using copy = await recoverOnCopy(cluster);
    await writeRows(cluster);
    await runBackupCtl(cluster, "create named");
    await runCtl(cluster, "pause");
    for (const { agent } of cluster.nodes) await agent.terminate();
    await copy.serve();
    const nowMs = Date.now();
    await copy.untilBackups("it archives", ({ archive }) => (archive?.archived_at_ms ?? 0) > nowMs);
    await copy.until("a backup has the same name", () => copy.ctl("backup", "create", "named"));
    for (const node of cluster.nodes) node.restart();
    await cluster.settled();
    const [own, rival] = await assertContested(cluster);
    assertEquals(await restored(cluster, `--branch ${own}`), ROWS);
    assertEquals(
      await restored(cluster, `--branch ${rival}`, `select (${COUNT}) || ' ' || count(*) from practised`),
      "0 1",
    );
    await copy[Symbol.asyncDispose]();
    await choose(cluster, own);
    await writeRows(cluster);
    const named = await withPreview(cluster.node(1), "pgraft ctl backup open named", (session) => session.query(COUNT));
    assertEquals(named.rows, [[ROWS]]);
    assertEquals(await restored(cluster, ""), String(2 * Number(ROWS)));
    await runBackupCtl(cluster, "verify");
  }),
);

Deno.test(
  needing("a copied machine that is just started is noticed too", "unshare", "ip"),
  withRealCluster(1, async (cluster) => {
    await using copy = await Copy.of(cluster.node(1));
    await writeRows(cluster);
    await copy.serve();
    const [own] = await assertContested(cluster);
    await copy.untilBackups("it names the rival", ({ archive }) => archive?.rival_branches.includes(own));
    assertEquals(await restored(cluster, `--branch ${own}`), ROWS);
  }),
);

Deno.test(
  needing("a recovery that is practised as the guide says writes nothing to the target", "unshare", "ip"),
  withRealCluster(3, async (cluster, target) => {
    const setup = docBlock("docs/guides/backup.md#read-only", { "/mnt/backups/shop": target.path }).replace("sudo ", "")
      .trim();
    await writeRows(cluster);
    await using copy = await recoverOnCopy(cluster, setup);
    await copy.serve();
    assertMatch(await copy.ctl("query", COUNT), new RegExp(ROWS));
    await copy.untilBackups("it says that it can't write", ({ health }) => /Read-only/.test(`${health?.problems}`));
    await runBackupCtl(cluster, "verify");
    assertEquals((await untilRestorable(cluster)).health?.problems, []);
    assertEquals(await restored(cluster, ""), ROWS);
  }),
);
