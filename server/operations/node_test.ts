import { assertEquals, assertRejects } from "@std/assert";
import type { RaftServer } from "../../raft/mod.ts";
import { applyTo, idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import { CLUSTER } from "../ha/state.ts";
import { createCallDeadline } from "../platform/http/call_deadline.ts";
import { setTags } from "./node.ts";

const GIVEN_UP = "No leader took the proposal in time; nothing happened";

Deno.test("setTags() proposes nothing after its caller has given up, even if a leader is elected then", async () => {
  const caller = new AbortController();
  const proposed: unknown[] = [];
  const raft: Partial<RaftServer> = {
    // The quorum returns just as the caller disconnects.
    read: (query) => {
      caller.abort();
      return Promise.resolve(query());
    },
    proposeOperation: (operation, { isWanted } = {}) => {
      if (isWanted?.() === false) return Promise.reject(new Error(GIVEN_UP));
      proposed.push(operation);
      const result = new TextEncoder().encode('{"kind":"done"}');
      return Promise.resolve({ index: 1, result });
    },
  };
  const { ha, node } = runOn(await idleNode(), raft);
  applyTo(node.machine, CLUSTER, {
    type: "register",
    id: 1,
    host: "a",
    port: 5432,
    version: "15.18",
    mode: "quorum",
    verifier: "v",
  });
  const deadline = createCallDeadline({ nowMs: () => 0, endMs: 5000, signal: caller.signal, id: null });

  const change = setTags(ha.forCall({ deadline }), 1, { nofailover: true });

  await assertRejects(() => change, Error, GIVEN_UP);
  assertEquals(proposed, []);
});
