import { assertEquals, assertRejects } from "@std/assert";
import { decodeJson, encodeJson, pause, present, systemClock } from "../../base/mod.ts";
import { createMemoryLogStore, type RaftLogStore } from "../../raft/mod.ts";
import { groupLeader, groupNode, withGroup } from "../../tests/kits/raft/server/group_kit.ts";
import { callPeersBy, idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import { NO_CALL_DEADLINE } from "../platform/http/call_deadline.ts";
import { Problem } from "../platform/http/problem.ts";
import { executeMembershipRequest, type MembershipRequest } from "./leader_requests.ts";

const SYNC_MS = 20;

/** A leader is known as soon as its first entry arrives, and commits it only after a sync. */
function slowStore(): RaftLogStore {
  const store = createMemoryLogStore();
  return { ...store, append: (batch) => pause(systemClock(), SYNC_MS).then(() => store.append(batch)) };
}

Deno.test("the leader is removed, although the successor is slow to commit its first entry", () =>
  withGroup({ size: 3, storeOf: slowStore, cluster: { electionTimeoutMs: 2000 } }, async (group) => {
    const { id, server } = await groupLeader(group);
    await server.read(() => {});

    const { node, members: changes } = runOn(
      await idleNode([`--node-id=${id}`, `--cluster-members=${id}@127.0.0.1:7400`]),
      server,
    );
    callPeersBy(node, async (peer, _name, body) => {
      const { request } = decodeJson<{ request: MembershipRequest }>(body);
      await executeMembershipRequest(groupNode(group, present(peer.id, "an ID")).server, request, NO_CALL_DEADLINE);
      return encodeJson({ ok: true });
    });
    await changes.executeOnLeader({ kind: "remove", id, force: false }, NO_CALL_DEADLINE);
    const { members } = (await groupLeader(group)).server.status();
    assertEquals(members.map((one) => one.id), [1, 2, 3].filter((one) => one !== id));
  }));

Deno.test("a node without a key cannot join", () =>
  withGroup({ size: 1, storeOf: () => createMemoryLogStore() }, async (group) => {
    const { server } = await groupLeader(group);
    const join = { kind: "join", id: 2, incarnation: 3, address: "a:7400" };
    for (const key of [undefined, "", 7]) {
      const request = { ...join, key } as MembershipRequest;
      await assertRejects(
        () => executeMembershipRequest(server, request, NO_CALL_DEADLINE),
        Problem,
        "invalid public key",
      );
    }
    assertEquals(server.status().members.length, 1);
  }));
