// A feature that is off must cost nothing. The test runs one node with its connection router turned off, and inspects
// its pgraft process (the agent).

import { assertEquals, assertNotMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { type ClusterNode, until } from "../../kits/nodes/mod.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const TIMER_SPY = import.meta.resolve("./timer_spy.ts");
/** From source, because the stacks of a bundle name no files. */
const COMMAND = [Deno.execPath(), "run", "-A", "--preload", TIMER_SPY, join(REPOSITORY_ROOT, "main.ts")];
/** A router without addresses to listen on is off. */
const ROUTER_OFF = { "router-read-write": "", "router-read-only": "" };
/** The source folders of the features that are off or unused. */
const UNUSED_FEATURES = /server\/(?:router|backup|kv|compat|web_ui|sql\/extension|ha\/requests\/jobs)/;

/** Asks timer_spy.ts which source files have a pending timer, and returns its latest answer. */
function timerOwnersOf(agent: ClusterNode): string {
  Deno.kill(agent.process().pid, "SIGWINCH");
  return agent.output().match(/^timers: .*/gm)?.at(-1) ?? "";
}

function threadNamesOf(agent: ClusterNode): Promise<string[]> {
  const threads = `/proc/${agent.process().pid}/task`;
  // A thread may end meanwhile.
  const nameOf = (id: string): Promise<string> => Deno.readTextFile(`${threads}/${id}/comm`).catch(() => "");
  return Array.fromAsync(Deno.readDir(threads), ({ name }) => nameOf(name));
}

Deno.test("a feature that is off", (t) =>
  withPgCluster({ size: 1, command: COMMAND, flagsOf: () => ROUTER_OFF }, async (cluster) => {
    const { agent } = cluster.node(1);

    await t.step("has no timer", async () => {
      // This retries, because startup has short-lived timers, and a loop has none while its body runs.
      await until(() => {
        const owners = timerOwnersOf(agent);

        assertNotMatch(owners, UNUSED_FEATURES);
        assertStringIncludes(owners, "pg/agent/", "the spy must see the loop that supervises PostgreSQL");
      }, { what: "only features that are on have timers" });
    });

    await t.step("has no worker thread", async () => {
      const names = await threadNamesOf(agent);

      assertEquals(names.filter((name) => name.startsWith("worker")), []);
    });
  }));
