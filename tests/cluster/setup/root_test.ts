// A node that is started as root drops its privileges. The postgres user owns the data directory and can plant symbolic
// links there, which must not give access to root's files.

import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";

const SECRET = "root's own 420d05d7";

/** A file and a directory of root's, at which the planted links point. */
interface Victim {
  /** Only root reads it. */
  readonly file: string;
  /** Every user can list it. */
  readonly directory: string;
  owners(): Promise<(number | null)[]>;
}

const OWNED_BY_ROOT = [0, 0];

async function withVictim(run: (victim: Victim) => Promise<void>): Promise<void> {
  const root = await Deno.makeTempDir({ prefix: "pgraft-victim-" });
  try {
    await Deno.chmod(root, 0o755);
    const file = join(root, "secret");
    const directory = join(root, "cron.d");
    await Deno.writeTextFile(file, SECRET, { mode: 0o600 });
    await Deno.mkdir(directory, { mode: 0o755 });
    await Deno.writeTextFile(join(directory, "job"), "");
    await run({ file, directory, owners: async () => [(await Deno.stat(file)).uid, (await Deno.stat(directory)).uid] });
  } finally {
    await Deno.remove(root, { recursive: true });
  }
}

/** Replaces a path with a symbolic link that belongs to the postgres user. */
async function plantSymlink(from: string, to: string): Promise<void> {
  await Deno.remove(from).catch(() => {});
  await Deno.symlink(to, from);
  await chownToNodeUser(from);
}

async function untilStreaming(cluster: PgCluster): Promise<PgNode> {
  return (await cluster.settled()).primary;
}

/** Waits until a node's log or status message matches the pattern. */
async function untilReported(cluster: PgCluster, node: PgNode, pattern: RegExp): Promise<void> {
  await until(async () => {
    if (pattern.test(node.agent.process().output())) return true;
    const { members } = await cluster.view();
    const statusMessage = members.find(({ id }) => id === node.id)?.status_message;
    return pattern.test(statusMessage ?? "") || null;
  }, { what: `node ${node.id} reports ${pattern}`, timeoutMs: 60_000 });
}

/** Lists the files under a directory that contain the text. */
async function grep(text: string, directory: string): Promise<string> {
  const { stdout } = await new Deno.Command("grep", { args: ["-rlsI", "-D", "skip", "--", text, directory] }).output();
  return new TextDecoder().decode(stdout);
}

Deno.test({
  name: "a node started as root follows no symbolic link with root's privileges",
  ignore: Deno.uid() !== 0,
  fn: (t) =>
    withVictim((victim) =>
      withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
        const first = await untilStreaming(cluster);

        await t.step("the agent and PostgreSQL run as the unprivileged user", async () => {
          const pids = [first.agent.process().pid, ...first.processes()];
          // A short session may end before its status is read.
          const texts = await Promise.all(pids.map((pid) => Deno.readTextFile(`/proc/${pid}/status`).catch(() => "")));
          const users = texts.flatMap((text) => /^Uid:\t(.*)$/m.exec(text)?.[1] ?? []);

          // The real, effective, saved and file system UID.
          const expectedUids = Array(4).fill(nodeAccount()?.uid).join("\t");
          assertEquals(new Set(users), new Set([expectedUids]));
        });

        await t.step(
          "a link in pg_tblspc on the source of a clone is reported, and its target keeps its owner",
          async () => {
            const tablespace = join(first.dataDir, "pg_tblspc", "99999");
            await plantSymlink(tablespace, victim.directory);

            const second = await cluster.add(2);
            await untilReported(cluster, second, new RegExp(victim.directory));
            assertEquals(await victim.owners(), OWNED_BY_ROOT);

            await Deno.remove(tablespace);
            await untilStreaming(cluster);
            await cluster.remove(second);
          },
        );

        await t.step("a link in place of the server log is denied", async () => {
          const log = join(first.agent.directory, "run", "server.log");
          await plantSymlink(log, victim.file);

          first.killPostmaster();
          await untilReported(cluster, first, /server\.log.*denied|denied.*server\.log/i);
          assertEquals(await victim.owners(), OWNED_BY_ROOT);

          await Deno.remove(log);
          await untilStreaming(cluster);
        });

        await t.step("a link in place of postgresql.conf is denied, and its target is not copied", async () => {
          const file = join(first.dataDir, "postgresql.conf");
          const original = await Deno.readTextFile(file);
          await plantSymlink(file, victim.file);

          first.killPostmaster();
          await untilReported(cluster, first, /postgresql\.conf.*denied|denied.*postgresql\.conf/i);
          assertEquals(await grep(SECRET, first.dataDir), "");
          assertEquals(await victim.owners(), OWNED_BY_ROOT);

          await Deno.remove(file);
          await Deno.writeTextFile(file, original);
          await chownToNodeUser(file);
          const { rows } = await until(() => first.query("select 1"), { what: "the server is back" });
          assertMatch(JSON.stringify(rows), /1/);
        });
      })
    ),
});
