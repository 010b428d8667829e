/**
 * Tests `pgraft recover`, which lets one node continue alone after the other two of its cluster are lost. The steps
 * share the cluster and run in order. `okValue()` throws unless a request has succeeded.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { present } from "../../../base/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { type ClusterNode, okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { getStatus, untilLogged } from "../../kits/nodes/node_kit.ts";
import { localCommandOf } from "../../kits/nodes/recover_kit.ts";
import { step } from "../../kits/steps.ts";
import { MEMBERS } from "../../wording/patterns/members.ts";

const ANY_SECRET = /[0-9a-f]{32}/;
/** What a node reports as the leader's ID while it knows none. */
const NO_LEADER = 0;

function readCluster({ client }: ClusterNode): Promise<ClusterJson> {
  return client.read("/v1/cluster");
}

/** Waits until a node reports the lost quorum, and returns the text of its foremost finding. */
function untilQuorumAdvice(node: ClusterNode): Promise<string> {
  return until(async () => {
    const { service, findings } = await readCluster(node);
    assertEquals(service?.code, "no_quorum");
    return present(findings[0], "a finding").text;
  }, { what: "the lost quorum is reported" });
}

async function assertServesAsRemoved(node: ClusterNode): Promise<void> {
  await untilLogged(node, MEMBERS.servingAfterRemoval);

  const write = await node.client.put("kept", "3");
  assert(write.kind === "refused", JSON.stringify(write));
  assertMatch(write.detail, /was removed/);

  const { state, raft } = await getStatus(node);
  assertEquals(state, "removed");
  assertEquals(raft?.leader_id, NO_LEADER);
}

Deno.test("after the loss of two of three nodes", (t) =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const survivor = present(cluster.nodes.find((node) => node !== leader), "a follower");
    const lostNodes = cluster.nodes.filter((node) => node !== survivor);
    const lostIds = lostNodes.map(({ id }) => id);
    const lostNames = lostIds.map((id) => `node${id}`).join(", ");
    okValue(await survivor.client.put("kept", "1"));
    // This runs a pgraft command with the survivor's configuration.
    const runOnSurvivor = await localCommandOf(survivor);
    await Promise.all(lostNodes.map((node) => node.kill()));

    await step(t, "the status advises to start them, or else to recover", async () => {
      const advice = await untilQuorumAdvice(survivor);

      assertStringIncludes(advice, `Start ${lostNames}, `);
      assertStringIncludes(advice, "pgraft recover");
    });

    await step(t, "the status lists just the lost nodes as unavailable", () =>
      until(async () => {
        const { members } = await readCluster(survivor);

        assertEquals(members.filter(({ raft }) => raft === "unavailable").map(({ id }) => id), lostIds);
      }, { what: "the lost nodes are reported as unavailable" }));

    await step(t, "a forced failover is refused with a pointer to recover", async () => {
      const failover = await survivor.client.request("POST", "/v1/failover", { allow_data_loss: true });

      assert(failover.kind === "refused", JSON.stringify(failover));
      assertStringIncludes(failover.detail, "pgraft recover");
    });

    const recoverOutput = await step(t, "recover removes the lost nodes from the membership", async () => {
      await survivor.terminate();

      const { code, text } = await runOnSurvivor(`recover --lost=${lostIds}`);

      assertEquals(code, 0, text);
      assertStringIncludes(text, `node${survivor.id} will continue without ${lostNames}`);
      assertStringIncludes(text, "Removing the lost nodes from the cluster (reason: an operator ran pgraft recover");
      return text;
    });

    await step(t, "recover prints no secret", () => assertNotMatch(recoverOutput, ANY_SECRET));

    await step(t, "the survivor continues alone with its data", async () => {
      survivor.restart();
      await survivor.ready();

      assertEquals(okValue(await survivor.client.get("kept"))?.value, "1");
      okValue(await survivor.client.put("kept", "2"));
    });

    await step(t, "the lost nodes learn of their removal when they return", async () => {
      for (const node of lostNodes) node.restart();

      for (const node of lostNodes) await untilLogged(node, MEMBERS.nodeRemoved);
    });

    await step(t, "the lost nodes stay removed, although they are a quorum of the old membership", async () => {
      // Without the survivor, nothing but their own data tells them of the removal.
      await survivor.kill();

      for (const node of lostNodes) {
        await node.kill();
        node.restart();
      }

      for (const node of lostNodes) await assertServesAsRemoved(node);
    });
  }));
