/**
 * Tests how a single node handles SIGHUP and SIGUSR1. `untilLogged()` waits for a pattern in its output.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { type ClusterNode, type ClusterOptions, until, withCluster } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/nodes/node_kit.ts";
import { step } from "../../kits/steps.ts";
import { SERVE } from "../../wording/patterns/serve.ts";

const RELOADED_UNCHANGED = /code=config_reloaded changes=0/;

/** Deno starts to listen for SIGUSR1 this long after the program has started. */
const DEBUGGER_SIGNAL_DELAY_MS = 500;

/** One node, which reads its `configFile`. That starts with the log level `info`. */
const NODE_WITH_CONFIG_FILE: ClusterOptions = {
  size: 1,
  prepare: (root) => Deno.writeTextFile(join(root, "pgraft.conf"), "[log]\nlevel = info"),
  ownFlags: ({ configFile }) => ({ config: configFile }),
};

async function reloadWith(node: ClusterNode, configuration: string): Promise<void> {
  await Deno.writeTextFile(node.configFile, configuration);
  node.process().signal("SIGHUP");
}

Deno.test("SIGHUP reloads the configuration", (t) =>
  withCluster(NODE_WITH_CONFIG_FILE, async (cluster) => {
    const node = cluster.node(1);

    await step(t, "an unchanged file is logged as such", async () => {
      node.process().signal("SIGHUP");

      await untilLogged(node, RELOADED_UNCHANGED);
    });

    await step(t, "the log tells applied settings from those that need a restart", async () => {
      await reloadWith(node, "[log]\nlevel = debug\n[node]\nnice = -3");

      await untilLogged(node, /code=config_reloaded .*applied=log\.level.*needs_restart=node\.nice/);
    });

    await step(t, "the log level from the previous step is in effect", async () => {
      assertEquals(await node.client.read("/v1/log-level"), { level: "debug", configured: "debug" });
    });

    await step(t, "an invalid file does not stop the node", async () => {
      await reloadWith(node, "[log]\nlevel = loud");

      await untilLogged(node, /code=config_invalid .*log\.level/);
      assert(node.isUp());
      await node.ready();
    });
  }));

Deno.test("SIGHUP reopens the log file after a rotation", () =>
  withCluster({ size: 1, ownFlags: ({ directory }) => ({ "log-file": `${directory}.log` }) }, async (cluster) => {
    const node = cluster.node(1);
    const logFile = `${node.directory}.log`;
    const rotatedFile = `${logFile}.1`;
    await Deno.rename(logFile, rotatedFile);

    node.process().signal("SIGHUP");

    await until(async () => assertStringIncludes(await Deno.readTextFile(logFile), "code=config_reloaded"), {
      what: "the node logs to the new file",
    });
    assertMatch(await Deno.readTextFile(rotatedFile), SERVE.apiReady);
  }));

Deno.test("SIGUSR1 does not open a debugger port", () =>
  withCluster({ size: 1 }, async (cluster) => {
    const node = cluster.node(1);
    await delay(DEBUGGER_SIGNAL_DELAY_MS);

    node.process().signal("SIGUSR1");
    await node.ready();
    // The logged reload shows that the node has handled the earlier signal.
    node.process().signal("SIGHUP");
    await untilLogged(node, RELOADED_UNCHANGED);

    assertNotMatch(node.output(), /debugger|inspector/i);
  }));
