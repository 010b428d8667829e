import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { appliedSimState } from "./node.ts";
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

Deno.test("R8: an agent that is stopped just after an attempt does not leave the old primary running", async () => {
  // With this seed, the stop comes before the agent's step that stops PostgreSQL.
  const cluster = await createScenarioCluster(8, { data: 3, witness: false }, null);
  const primary = cluster.primary();
  const agent = present(primary.agent, "its agent");
  cluster.propose({ type: "switchover", epoch: cluster.openEpoch(), target: null });
  await cluster.until("it knows of the attempt", () => appliedSimState(cluster.sim, agent).phase.kind === "sealing");

  const stopped = present(agent.running, "a running agent").stop("keep");
  await cluster.wait(3000);
  await stopped;
  assertEquals(primary.proc === null, true);
});
