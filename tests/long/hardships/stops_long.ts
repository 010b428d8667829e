import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { present, removeIfThere } from "../../../base/mod.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";

Deno.test("a reload that has failed is not reported as done", () =>
  withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    const pid = present(primary.postmaster(), "a postmaster");
    Deno.kill(pid, "SIGSTOP");
    const { code, out, err } = await tryCtl(cluster, `reload ${primary.id}`).finally(() => Deno.kill(pid, "SIGCONT"));
    assertEquals(code, 1, out + err);
  }));

Deno.test("a stop ends although a read of the node's directory never returns", () =>
  withPgCluster({ size: 1, flags: LONG_TIMEOUT_FLAGS }, async (cluster) => {
    const { primary } = await cluster.settled();
    const { agent } = primary;
    await agent.terminate();
    const path = join(agent.directory, "webhook.json");
    await removeIfThere(path);
    assert((await new Deno.Command("mkfifo", { args: ["-m", "666", path] }).output()).success);
    agent.restart();
    await agent.ready();
    assertEquals(await agent.terminate(45_000), 1);
    assertMatch(agent.process().output(), /The stop did not end within/);
  }));
