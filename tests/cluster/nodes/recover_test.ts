import { assert, assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { getStatus, untilLogged } from "../../kits/nodes/node_kit.ts";
import { localCommandOf } from "../../kits/nodes/recover_kit.ts";
import { MEMBERS } from "../../wording/patterns/members.ts";

const planMessage = (survivorId: number, lostNodes: readonly number[]): string =>
  `node${survivorId} will continue without node${lostNodes.join(", node")}`;
const startNodesMessage = (nodes: readonly number[]): string => `Start node${nodes.join(", node")}, `;

Deno.test("recover lets one of three nodes continue alone, and the lost nodes cannot form a quorum of their own", () =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const survivor = cluster.nodes.find((node) => node !== leader);
    assert(survivor);
    const lost = cluster.nodes.filter((node) => node !== survivor);
    const lostIds = lost.map(({ id }) => id);
    okValue(await survivor.client.put("kept", "1"));
    const run = await localCommandOf(survivor);

    await Promise.all(lost.map((node) => node.kill()));

    // Without a quorum, both the status and a forced failover point to `pgraft recover`.
    const advice = await until(async () => {
      const answer = await survivor.client.request("GET", "/v1/cluster");
      const { service, findings } = okValue(answer) as ClusterJson;
      return service?.code === "no_quorum" ? findings[0]?.text ?? null : null;
    }, { what: "the lost quorum is reported" });
    assertStringIncludes(advice, startNodesMessage(lostIds));
    assertStringIncludes(advice, "pgraft recover");

    await until(async () => {
      const { members } = okValue(await survivor.client.request("GET", "/v1/cluster")) as ClusterJson;
      return members.every(({ id, raft }) => (raft === "unavailable") === lostIds.includes(id)) || null;
    }, { what: "the lost nodes are reported as unavailable" });

    const failover = await survivor.client.request("POST", "/v1/failover", { allow_data_loss: true });
    assert(failover.kind === "refused", JSON.stringify(failover));
    assertStringIncludes(failover.detail, "pgraft recover");

    await survivor.terminate();
    const { code, text } = await run(`recover --lost=${lostIds}`);
    assertEquals(code, 0, text);
    assertStringIncludes(text, planMessage(survivor.id, lostIds));
    assertStringIncludes(text, "Removing the lost nodes from the cluster (reason: an operator ran pgraft recover");
    assertNotMatch(text, /[0-9a-f]{32}/, "no secret is printed");

    survivor.restart();
    await survivor.ready();
    assertEquals(okValue(await survivor.client.get("kept"))?.value, "1");
    okValue(await survivor.client.put("kept", "2"));

    for (const node of lost) node.restart();
    for (const node of lost) await untilLogged(node, MEMBERS.nodeRemoved);

    // Together the lost nodes are a quorum of the old membership, but they remember their removal.
    await survivor.kill();
    for (const node of lost) {
      await node.kill();
      node.restart();
    }

    for (const node of lost) {
      await untilLogged(node, MEMBERS.servingAfterRemoval);
      const put = await node.client.put("kept", "3");
      assert(put.kind === "refused", JSON.stringify(put));
      assertMatch(put.detail, /was removed/);
      const { state, raft } = await getStatus(node);
      assertEquals([state, raft?.leader_id], ["removed", 0]);
    }
  }));
