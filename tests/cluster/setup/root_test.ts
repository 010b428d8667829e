import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { giveToNodes, until } from "../../kits/nodes/mod.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";

const SECRET = "root's own 420d05d7";

/** What belongs to root on this machine, and whose it is. */
interface Victim {
  /** Only root reads it. */
  readonly file: string;
  /** Everybody may look into it. */
  readonly directory: string;
  owners(): Promise<(number | null)[]>;
}

const ROOTS = [0, 0];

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

/** As the user of PostgreSQL does it, who owns the directory. */
async function link(from: string, to: string): Promise<void> {
  await Deno.remove(from).catch(() => {});
  await Deno.symlink(to, from);
  await giveToNodes(from);
}

async function untilStreaming(cluster: PgCluster): Promise<PgNode> {
  return (await cluster.settled()).primary;
}

/** Waits until a node's agent or status says something. */
async function untilTold(cluster: PgCluster, node: PgNode, pattern: RegExp): Promise<void> {
  await until(async () => {
    if (pattern.test(node.agent.process().output())) return true;
    const { members } = await cluster.view();
    const trouble = members.find(({ id }) => id === node.id)?.status_message;
    return pattern.test(trouble ?? "") || null;
  }, { what: `node ${node.id} tells of ${pattern}`, timeoutMs: 60_000 });
}

async function grep(text: string, directory: string): Promise<string> {
  const { stdout } = await new Deno.Command("grep", { args: ["-rlsI", "-D", "skip", "--", text, directory] }).output();
  return new TextDecoder().decode(stdout);
}

Deno.test({
  name: "no link that PostgreSQL's user makes has a node do anything as root",
  ignore: Deno.uid() !== 0,
  fn: (t) =>
    withVictim((victim) =>
      withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
        const first = await untilStreaming(cluster);

        await t.step("all of it runs as that user", async () => {
          const pids = [first.agent.process().pid, ...first.processes()];
          // A short session may end before its status is read.
          const texts = await Promise.all(pids.map((pid) => Deno.readTextFile(`/proc/${pid}/status`).catch(() => "")));
          const users = texts.flatMap((text) => /^Uid:\t(.*)$/m.exec(text)?.[1] ?? []);
          const own = Array(4).fill(nodeAccount()?.uid).join("\t");
          assertEquals(new Set(users), new Set([own]));
        });

        await t.step("a tablespace's on the source of a copy", async () => {
          const space = join(first.dataDir, "pg_tblspc", "99999");
          await link(space, victim.directory);
          const second = await cluster.add(2);
          await untilTold(cluster, second, new RegExp(victim.directory));
          assertEquals(await victim.owners(), ROOTS);
          await Deno.remove(space);
          await untilStreaming(cluster);
          await cluster.remove(second);
        });

        await t.step("its log's", async () => {
          const log = join(first.agent.directory, "run", "server.log");
          await link(log, victim.file);
          first.killPostmaster();
          await untilTold(cluster, first, /server\.log.*denied|denied.*server\.log/i);
          assertEquals(await victim.owners(), ROOTS);
          await Deno.remove(log);
          await untilStreaming(cluster);
        });

        await t.step("a configuration file's", async () => {
          const file = join(first.dataDir, "postgresql.conf");
          const former = await Deno.readTextFile(file);
          await link(file, victim.file);
          first.killPostmaster();
          await untilTold(cluster, first, /postgresql\.conf.*denied|denied.*postgresql\.conf/i);
          assertEquals(await grep(SECRET, first.dataDir), "");
          assertEquals(await victim.owners(), ROOTS);
          await Deno.remove(file);
          await Deno.writeTextFile(file, former);
          await giveToNodes(file);
          const { rows } = await until(() => first.query("select 1"), { what: "the server is back" });
          assertMatch(JSON.stringify(rows), /1/);
        });
      })
    ),
});
