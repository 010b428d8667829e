import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { createScenarioCluster } from "./scenario_cluster.ts";
import { killServer } from "./server.ts";

Deno.test("an agent that is stopped during an observation does not start PostgreSQL afterwards", async () => {
  const cluster = await createScenarioCluster(1, { data: 3, witness: false }, null);
  const standby = present(cluster.standbys()[0], "a standby");
  const agent = present(standby.agent?.running, "its agent");
  killServer(cluster.sim, standby);
  agent.wake();
  await cluster.wait(0.05);

  const stopped = agent.stop("keep");
  await cluster.wait(3000);
  await stopped;
  assertEquals(standby.proc === null, true);
});
