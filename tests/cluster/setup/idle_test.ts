import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { until } from "../../kits/nodes/mod.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

/** From source, because the stacks of a bundle name no files. */
const COMMAND = [
  ...[Deno.execPath(), "run", "-A", "--preload", import.meta.resolve("./timer_spy.ts")],
  join(REPOSITORY_ROOT, "main.ts"),
];
/** Features that are off or unused. */
const UNUSED = /server\/(?:router|backup|kv|compat|web_ui|sql\/extension|ha\/requests\/jobs)\S*/g;

Deno.test("a feature that is off has no timer and no thread", async () => {
  const flagsOf = (): Record<string, string> => ({ "router-read-write": "", "router-read-only": "" });
  await withPgCluster({ size: 1, command: COMMAND, flagsOf }, async (cluster) => {
    const { agent } = cluster.node(1);
    const { pid } = agent.process();

    // On SIGWINCH, timer_spy.ts prints the source files that own a pending timer. This retries, because startup has
    // short-lived timers, and a loop has none while its body runs.
    await until(() => {
      Deno.kill(pid, "SIGWINCH");
      const owners = agent.output().match(/^timers: .*/gm)?.at(-1) ?? "";
      assertEquals(owners.match(UNUSED), null);
      return owners.includes("pg/agent/") || null;
    }, { what: "only features that are on have timers" });

    // A thread may end meanwhile.
    const names = await Array.fromAsync(
      Deno.readDir(`/proc/${pid}/task`),
      ({ name }) => Deno.readTextFile(`/proc/${pid}/task/${name}/comm`).catch(() => ""),
    );
    assertEquals(names.filter((name) => name.startsWith("worker")), []);
  });
});
