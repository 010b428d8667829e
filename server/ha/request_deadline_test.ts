import { assertEquals, assertRejects } from "@std/assert";
import type { ClusterState } from "../../pg/cluster/mod.ts";
import type { RaftServer } from "../../raft/mod.ts";
import { createCallDeadline } from "../platform/http/problem.ts";
import { type HighAvailability, withRequestDeadline } from "./ha.ts";
import { setTags } from "./operator_requests.ts";
import { createProposer } from "./policy_loop.ts";

const GIVEN_UP = "No leader took the proposal in time; nothing happened";

Deno.test("tags are not changed once their caller has given up, though a leader is found then", async () => {
  const caller = new AbortController();
  const proposed: unknown[] = [];
  const raft: Pick<RaftServer, "proposeOperation"> = {
    proposeOperation: (operation, { isWanted } = {}) => {
      if (isWanted?.() === false) return Promise.reject(new Error(GIVEN_UP));
      proposed.push(operation);
      const result = new TextEncoder().encode('{"kind":"done"}');
      return Promise.resolve({ index: 1, result });
    },
  };
  const ha: Partial<HighAvailability> = {
    state: () => ({ members: new Map([[1, {}]]) }) as unknown as ClusterState,
    // The majority comes back when the caller has gone.
    confirm: () => Promise.resolve(caller.abort()),
    proposer: createProposer(raft),
  };
  const end = createCallDeadline({
    nowMs: () => 0,
    endMs: 5000,
    signal: caller.signal,
    id: null,
  });

  const change = setTags(
    withRequestDeadline(ha as HighAvailability, end),
    1,
    { nofailover: true },
  );

  await assertRejects(() => change, Error, GIVEN_UP);
  assertEquals(proposed, []);
});
