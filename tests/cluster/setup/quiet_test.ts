import { assert, assertEquals } from "@std/assert";
import { okValue } from "../../kits/nodes/mod.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";

Deno.test("a healthy start, switchover and stop log no warning", () =>
  withPgCluster({}, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    okValue(await post(primary, "/v1/switchover", {}));
    await cluster.opened(epoch);
    await cluster.settled();
    await Promise.all(cluster.nodes.map(({ agent }) => agent.terminate()));
    const lines = cluster.nodes.flatMap(({ agent }) => agent.output().split("\n"));
    const levels = Map.groupBy(lines, (line) => line.split(" ")[1]);
    assert(levels.has("INFO"));
    assertEquals([...levels.get("WARNING") ?? [], ...levels.get("ERROR") ?? []], []);
  }));
