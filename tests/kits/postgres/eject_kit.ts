import { assert, assertEquals, assertMatch } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { startProcess } from "../nodes/mod.ts";
import { type LocalCommand, localCommandOf } from "../nodes/recover_kit.ts";
import type { PgCluster } from "./cluster.ts";
import type { PgNode } from "./node.ts";
import { connectPostgres } from "./wire.ts";
import { EJECT } from "../../wording/patterns/eject.ts";

/** Runs a shell script, and returns its output. */
export async function runScript(script: string): Promise<string> {
  await using shell = startProcess({ name: "sh", command: "sh", args: ["-ec", script], directory: "/" });
  assert((await shell.ended).success, `${script}\n${shell.output()}`);
  return shell.output();
}

/** The command that `pgraft eject` has printed, for a machine without sudo. */
export function startCommandIn(text: string): string {
  return present(text.trim().split("\n").at(-1), "a line").trim().replace(/^sudo (-u \S+)/, "runuser $1 --");
}

/** Ejects a node, starts its server as printed, and returns the output of the ejection. */
export async function ejectAndStart(run: LocalCommand): Promise<string> {
  const { code, text } = await run("eject --yes");
  assertEquals(code, 0, text);
  assertMatch(text, /Eject only one node, and keep all other nodes shut down permanently/);
  await runScript(startCommandIn(text));
  return text;
}

export async function assertRefused(run: LocalCommand, line: string, why: RegExp): Promise<void> {
  const { code, text } = await run(line);
  assertMatch(text, why);
  assertEquals(code, 1, text);
}

/** Returns the first value of a statement that the application's user runs, over TLS with its password. */
export async function queryAsClient({ port }: PgNode, sql: string): Promise<string> {
  using session = await connectPostgres({ address: { host: "127.0.0.1", port, user: "app" } });
  return (await session.query(sql)).rows[0]?.[0] ?? "";
}

/** The last step of a cluster: all nodes die, and the primary's copy goes on as a plain PostgreSQL. */
export async function ejectCrashedPrimary(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const run = await localCommandOf(primary.agent);
  await primary.query("truncate ledger; insert into ledger values (1, 1)");
  await primary.kill();
  await assertRefused(run, "eject --yes", /still reachable: pgraft on node\d/);
  await Promise.all(cluster.cluster.nodes.map((node) => node.kill()));
  await Promise.all(cluster.nodes.map((node) => node.kill()));
  await ejectAndStart(run);
  await queryAsClient(primary, "insert into ledger values (1, 2)");
  assertEquals(await queryAsClient(primary, "select count(*) from ledger"), "2");
  await assertRefused(run, "serve", EJECT.alreadyEjected);
}
