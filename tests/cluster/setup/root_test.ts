// A node's pgraft process (the agent) drops its privileges if it is started as root. The postgres user owns the data
// directory and can plant symbolic links there, which must not give access to root's files. The steps share one cluster
// and run in order, and each removes its link at the end.

import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";

const ROOT_UID = 0;
/** An arbitrary text that no other file has. */
const SECRET = "root's own 420d05d7";

/** A file and a directory of root's, at which the planted links point. */
interface Victim extends AsyncDisposable {
  /** It contains SECRET, and only root can read it. */
  readonly file: string;
  /** Every user can list it. */
  readonly directory: string;
}

async function createVictim(): Promise<Victim> {
  const parent = await Deno.makeTempDir({ prefix: "pgraft-victim-" });
  await Deno.chmod(parent, 0o755);
  const file = join(parent, "secret");
  const directory = join(parent, "cron.d");
  await Deno.writeTextFile(file, SECRET, { mode: 0o600 });
  await Deno.mkdir(directory, { mode: 0o755 });
  await Deno.writeTextFile(join(directory, "job"), "");
  return { file, directory, [Symbol.asyncDispose]: () => Deno.remove(parent, { recursive: true }) };
}

async function assertOwnedByRoot({ file, directory }: Victim): Promise<void> {
  assertEquals((await Deno.stat(file)).uid, ROOT_UID);
  assertEquals((await Deno.stat(directory)).uid, ROOT_UID);
}

/** Replaces a path with a symbolic link that belongs to the postgres user. */
async function plantSymlink(path: string, target: string): Promise<void> {
  await Deno.remove(path).catch(() => {});
  await Deno.symlink(target, path);
  await chownToNodeUser(path);
}

async function replaceSymlinkWithFile(path: string, text: string): Promise<void> {
  await Deno.remove(path);
  await Deno.writeTextFile(path, text);
  await chownToNodeUser(path);
}

/** Returns the real, effective, saved and file system UID of a process; nothing if it has ended meanwhile. */
async function uidsOf(pid: number): Promise<number[]> {
  const status = await Deno.readTextFile(`/proc/${pid}/status`).catch(() => "");
  return /^Uid:\t(.*)$/m.exec(status)?.[1]?.split("\t").map(Number) ?? [];
}

/** Waits until a node's log or status message matches the pattern. */
async function untilReported(cluster: PgCluster, node: PgNode, pattern: RegExp): Promise<void> {
  await until(async () => {
    if (pattern.test(node.agent.process().output())) return true;
    const { members } = await cluster.view();
    return pattern.exec(members.find(({ id }) => id === node.id)?.status_message ?? "");
  }, { what: `node ${node.id} reports ${pattern}`, timeoutMs: 60_000 });
}

/** Returns one line for each file under the directory that contains the text. */
async function filesContaining(text: string, directory: string): Promise<string> {
  const { stdout } = await new Deno.Command("grep", { args: ["-rlsI", "-D", "skip", "--", text, directory] }).output();
  return new TextDecoder().decode(stdout);
}

Deno.test("a node that is started as root", { ignore: Deno.uid() !== ROOT_UID }, async (t) => {
  await using victim = await createVictim();

  await withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();

    await t.step("runs the agent and PostgreSQL as the unprivileged user", async () => {
      const pids = [primary.agent.process().pid, ...primary.processes()];

      const uids = (await Promise.all(pids.map(uidsOf))).flat();

      // `nodeAccount()` is the unprivileged user that the test's nodes are told to run as.
      assertEquals([...new Set(uids)], [nodeAccount()?.uid]);
    });

    await t.step("does not take over the target of a link in pg_tblspc when it clones the primary", async () => {
      // 99999 is an arbitrary OID.
      const tablespace = join(primary.dataDir, "pg_tblspc", "99999");
      await plantSymlink(tablespace, victim.directory);

      const standby = await cluster.add(2);

      // Once the new node mentions the link's target, its clone has come across the link.
      await untilReported(cluster, standby, new RegExp(victim.directory));
      await assertOwnedByRoot(victim);

      await Deno.remove(tablespace);
      await cluster.settled();
      await cluster.remove(standby);
    });

    await t.step("is denied access through a link in place of the server log", async () => {
      const log = join(primary.agent.directory, "run", "server.log");
      await plantSymlink(log, victim.file);

      // The agent opens the file when it restarts PostgreSQL.
      primary.killPostmaster();

      await untilReported(cluster, primary, /server\.log.*denied|denied.*server\.log/i);
      await assertOwnedByRoot(victim);

      await Deno.remove(log);
      await cluster.settled();
    });

    await t.step("does not copy the target of a link in place of postgresql.conf", async () => {
      const config = join(primary.dataDir, "postgresql.conf");
      const original = await Deno.readTextFile(config);
      await plantSymlink(config, victim.file);

      primary.killPostmaster();

      await untilReported(cluster, primary, /postgresql\.conf.*denied|denied.*postgresql\.conf/i);
      assertEquals(await filesContaining(SECRET, primary.dataDir), "");
      await assertOwnedByRoot(victim);

      await replaceSymlinkWithFile(config, original);
    });

    await t.step("starts PostgreSQL again once the link is gone", async () => {
      const { rows } = await until(() => primary.query("select 1"), { what: "the server is back" });

      assertEquals(rows, [["1"]]);
    });
  });
});
