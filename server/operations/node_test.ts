// `idleNode()` builds a node that opens no port, and `runOn()` gives it a fake Raft server. `applyTo()` changes its
// replicated state directly. Tags are a node's options for failover, such as nofailover.

import { assertEquals, assertRejects } from "@std/assert";
import type { RaftServer } from "../../raft/mod.ts";
import { applyTo, idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import { CLUSTER } from "../ha/state.ts";
import { createCallDeadline } from "../platform/http/call_deadline.ts";
import { setTags } from "./node.ts";

const GIVEN_UP = "No leader took the proposal in time; nothing happened";

/** The command that makes node 1 a database node, which it must be to have tags. */
const REGISTER_NODE_1 = {
  type: "register",
  id: 1,
  host: "a",
  port: 5432,
  version: "15.18",
  mode: "quorum",
  verifier: "v",
} as const;

/** A fake Raft server whose quorum returns just as `caller` disconnects. `proposed` lists what it has accepted. */
function raftThatRecoversTooLate(caller: AbortController): { raft: Partial<RaftServer>; proposed: unknown[] } {
  const proposed: unknown[] = [];
  const raft: Partial<RaftServer> = {
    // setTags() reads the state before it proposes. The caller gives up during that read.
    read: (query) => {
      caller.abort();
      return Promise.resolve(query());
    },
    // Like the real server, it first asks whether the proposal is still wanted.
    proposeOperation: (operation, { isWanted } = {}) => {
      if (isWanted?.() === false) return Promise.reject(new Error(GIVEN_UP));
      proposed.push(operation);
      return Promise.resolve({ index: 1, result: new TextEncoder().encode('{"kind":"done"}') });
    },
  };
  return { raft, proposed };
}

Deno.test("setTags() proposes nothing after its caller has given up, even if a leader is elected then", async () => {
  const caller = new AbortController();
  const { raft, proposed } = raftThatRecoversTooLate(caller);
  const { ha, node } = runOn(await idleNode(), raft);
  applyTo(node.machine, CLUSTER, REGISTER_NODE_1);
  // The clock stands still, so only the disconnect can end the call.
  const deadline = createCallDeadline({ nowMs: () => 0, endMs: 5000, signal: caller.signal, id: null });

  const change = setTags(ha.forCall({ deadline }), REGISTER_NODE_1.id, { nofailover: true });

  await assertRejects(() => change, Error, GIVEN_UP);
  assertEquals(proposed, []);
});
