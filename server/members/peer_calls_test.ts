// Tests membership requests against a real Raft group in this process, which `withGroup()` starts.

import { assertEquals, assertRejects } from "@std/assert";
import { decodeJson, encodeJson, pause, present, systemClock } from "../../base/mod.ts";
import { createMemoryLogStore, type RaftLogStore } from "../../raft/mod.ts";
import { groupLeader, groupNode, withGroup } from "../../tests/kits/raft/server/group_kit.ts";
import { callPeersBy, idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import { NO_CALL_DEADLINE } from "../platform/http/call_deadline.ts";
import { Problem } from "../platform/http/problem.ts";
import { executeMembershipRequest, type MembershipRequest } from "./leader_requests.ts";

const SYNC_MS = 20;

/** A log store with slow syncs. They widen the time in which a new leader is known but has committed nothing. */
function slowStore(): RaftLogStore {
  const store = createMemoryLogStore();
  return { ...store, append: (batch) => pause(systemClock(), SYNC_MS).then(() => store.append(batch)) };
}

type Group = Parameters<typeof groupLeader>[0];
type Membership = ReturnType<typeof runOn>["members"];

/** Builds a node around one server of the group. What it forwards to a peer is executed on that peer's server. */
async function membershipOf(group: Group, id: number): Promise<Membership> {
  const idle = await idleNode([`--node-id=${id}`, `--cluster-members=${id}@127.0.0.1:7400`]);
  const { node, members } = runOn(idle, groupNode(group, id).server);
  callPeersBy(node, async (peer, _name, body) => {
    const { request } = decodeJson<{ request: MembershipRequest }>(body);
    await executeMembershipRequest(groupNode(group, present(peer.id, "an ID")).server, request, NO_CALL_DEADLINE);
    return encodeJson({ ok: true });
  });
  return members;
}

Deno.test("the leader can be removed although its successor is slow to commit its first entry", () =>
  withGroup({ size: 3, storeOf: slowStore, cluster: { electionTimeoutMs: 2000 } }, async (group) => {
    const leader = await groupLeader(group);
    // A linearizable read waits until the leader has committed an entry.
    await leader.server.read(() => {});
    const membership = await membershipOf(group, leader.id);

    // The leader hands over first, so its successor has to commit the removal.
    await membership.executeOnLeader({ kind: "remove", id: leader.id, force: false }, NO_CALL_DEADLINE);

    const successor = await groupLeader(group);
    const memberIds = successor.server.status().members.map(({ id }) => id);
    assertEquals(memberIds, [1, 2, 3].filter((id) => id !== leader.id));
  }));

Deno.test("a join request without a valid public key is rejected", () =>
  withGroup({ size: 1, storeOf: () => createMemoryLogStore() }, async (group) => {
    const { server } = await groupLeader(group);
    const join = { kind: "join", id: 2, incarnation: 3, address: "a:7400" };

    for (const key of [undefined, "", 7]) {
      // A peer can send anything, whatever the type says.
      const request = { ...join, key } as MembershipRequest;

      const joining = executeMembershipRequest(server, request, NO_CALL_DEADLINE);

      await assertRejects(() => joining, Problem, "invalid public key");
    }

    assertEquals(server.status().members.length, 1);
  }));
