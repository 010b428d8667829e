import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { type ClusterNode, okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { SERVE } from "../../wording/patterns/serve.ts";

const RELOADED_UNCHANGED = /code=config_reloaded changes=0/;

/** Deno starts to listen for SIGUSR1 this long after the program has started. */
const DEBUGGER_SIGNAL_DELAY_MS = 500;

async function untilOutputMatches(node: ClusterNode, text: RegExp): Promise<void> {
  await until(() => text.test(node.output()) || null, { what: `the node writes ${text}` });
}

Deno.test("SIGHUP reloads the configuration and logs what changed, and an invalid file does not stop the node", () => {
  let file = "";
  const configure = (...lines: readonly string[]): Promise<void> => Deno.writeTextFile(file, lines.join("\n"));
  return withCluster({
    size: 1,
    prepare: async (root) => {
      file = join(root, "pgraft.conf");
      await configure("[log]", "level = info");
    },
    ownFlags: () => ({ config: file }),
  }, async (cluster) => {
    const node = cluster.node(1);
    const sendSighup = (): void => node.process().signal("SIGHUP");

    sendSighup();
    await untilOutputMatches(node, RELOADED_UNCHANGED);

    await configure("[log]", "level = debug", "[node]", "nice = -3");
    sendSighup();
    await untilOutputMatches(node, /code=config_reloaded .*applied=log\.level.*needs_restart=node\.nice/);
    const level = okValue(await node.client.request("GET", "/v1/log-level"));
    assertEquals(level, { level: "debug", configured: "debug" });

    await configure("[log]", "level = loud");
    sendSighup();
    await untilOutputMatches(node, /code=config_invalid .*log\.level/);
    assert(node.isUp());
    await node.ready();
  });
});

Deno.test("SIGHUP reopens the log file after a rotation", () =>
  withCluster({ size: 1, ownFlags: ({ directory }) => ({ "log-file": `${directory}.log` }) }, async (cluster) => {
    const node = cluster.node(1);
    const path = `${node.directory}.log`;

    await Deno.rename(path, `${path}.1`);
    node.process().signal("SIGHUP");

    await until(async () => (await Deno.readTextFile(path)).includes("code=config_reloaded") || null, {
      what: "the node logs to the new file",
    });
    assert(SERVE.apiReady.test(await Deno.readTextFile(`${path}.1`)));
  }));

Deno.test("SIGUSR1 does not open a debugger port", () =>
  withCluster({ size: 1 }, async (cluster) => {
    const node = cluster.node(1);
    await delay(DEBUGGER_SIGNAL_DELAY_MS);

    node.process().signal("SIGUSR1");
    await node.ready();

    // The logged reload shows that the node has handled the earlier signal.
    node.process().signal("SIGHUP");
    await untilOutputMatches(node, RELOADED_UNCHANGED);

    assertEquals(node.output().match(/.*(debugger|inspector).*/i), null);
  }));
