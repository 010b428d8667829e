import { assertEquals, assertMatch, assertThrows } from "@std/assert";
import { createKvMachine } from "../../server/kv/machine.ts";
import {
  followerOf,
  groupLeader,
  type GroupSettings,
  keysOf,
  memoryStores,
  nodeHasKey,
  put,
  putAll,
  raftError,
  stopGroup,
  untilGroup,
  withGroup,
} from "../../tests/kits/raft/server/group_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { MAX_MEMBERS, type NodeId } from "../core/mod.ts";
import { RaftError, type RaftErrorCode } from "../errors.ts";
import { createMemoryLogStore } from "../log/mod.ts";
import type { RaftOperation, RaftOperationKind } from "../ports.ts";
import { createMemoryNetwork } from "../transport/mod.ts";
import { createRaftServer } from "./server.ts";
import type { NewMember, RaftServer, RaftServerOptions } from "./types.ts";

const INVALID_INCARNATION = /initialize\(\) returns/;
const INVALID_MEMBER_ID = /must be an integer from 1 to 1000/;
const NOT_INITIAL_MEMBER = /Node 1 is not among the initial members; add it/;
const UNKNOWN_MEMBER = /no member has this ID; check/;

const assertWording = wordingOf(import.meta.url);

/** Mirrors the driver's limit. */
const MAX_PENDING_PROPOSALS = 8192;

const settings = (size = 3): GroupSettings => ({ size, storeOf: memoryStores() });

async function assertRefused(request: Promise<unknown>, code: RaftErrorCode, message: RegExp): Promise<RaftError> {
  const error = await raftError(request);
  assertEquals(error.code, code, error.message);
  assertMatch(error.message, message);
  return error;
}

function member(id: NodeId, incarnation = 7): NewMember {
  return { id, incarnation, address: "" };
}

Deno.test("proposeOperation() without forwarding names the leader", async () => {
  await withGroup(settings(), async (group) => {
    const leader = await groupLeader(group);
    const { server } = await followerOf(group);

    const request = server.proposeOperation(put("k"), { forward: false });

    const error = await assertRefused(request, "not_leader", /send .* leader/);
    assertEquals(error.leader, { id: leader.id, address: "" });
    assertEquals(nodeHasKey(leader, "k"), false);
  });
});

Deno.test("a follower rejects membership changes and transfers, and names the leader", async () => {
  await withGroup(settings(), async (group) => {
    const { id } = await groupLeader(group);
    const { server } = await followerOf(group);
    for (const request of [server.addMember(member(4)), server.removeMember(1), server.transferLeadership()]) {
      const error = await assertRefused(request, "not_leader", /send the request to the leader/);
      assertEquals(error.leader?.id, id);
    }
  });
});

Deno.test("a proposal that reaches no leader fails with no_quorum, and is never applied", async () => {
  await withGroup(settings(), async (group) => {
    const { id } = await groupLeader(group);
    const isolated = await followerOf(group);
    group.network.isolate(isolated.id, true);
    await untilGroup(group, "no leader", () => isolated.server.status().leaderId === 0);

    const request = isolated.server.proposeOperation(put("k"), { timeoutMs: 100 });
    await assertRefused(request, "no_quorum", /nothing was changed/);

    group.network.isolate(isolated.id, false);
    const leader = await groupLeader(group);
    await putAll(leader, ["after"]);
    await isolated.server.read(() => null);
    assertEquals(nodeHasKey(isolated, "k"), false, `after ${id} led`);
  });
});

Deno.test("a proposal on an isolated leader fails with outcome_unknown", async () => {
  await withGroup(settings(), async (group) => {
    const leader = await groupLeader(group);
    await putAll(leader, ["before"]);
    group.network.isolate(leader.id, true);

    const request = leader.server.proposeOperation(put("k"), { timeoutMs: 100 });

    await assertRefused(request, "outcome_unknown", /may still be applied/);
  });
});

Deno.test("a membership change on an isolated leader fails with outcome_unknown", async () => {
  await withGroup(settings(), async (group) => {
    const leader = await groupLeader(group);
    await putAll(leader, ["before"]);
    group.network.isolate(leader.id, true);

    const request = leader.server.addMember(member(4), { timeoutMs: 100 });

    await assertRefused(request, "outcome_unknown", /check the member list before/);
  });
});

Deno.test("a proposal beyond the pending limit is rejected as busy, and earlier ones succeed", async () => {
  await withGroup(settings(1), async (group) => {
    const { server } = await groupLeader(group);
    const keys = keysOf("k", MAX_PENDING_PROPOSALS);

    const accepted = keys.map((key) => server.proposeOperation(put(key)));
    const tooMany = server.proposeOperation(put("one too many"));

    await assertRefused(tooMany, "busy", /try again/);
    await Promise.all(accepted);
    await server.proposeOperation(put("now it fits"));
  });
});

Deno.test("an operation over the limit is refused on any node, one at the limit is applied", async () => {
  const cluster = { maxEntrySizeBytes: 1000 };
  await withGroup({ ...settings(), cluster }, async (group) => {
    const follower = await followerOf(group);
    const { server } = follower;
    const fits = put("key", "v".repeat(1000 - put("key", "").data.length - 1));
    assertEquals(fits.data.length, 1000);
    const tooLarge: RaftOperation = { kind: "custom", data: new Uint8Array(1001) };

    await assertRefused(
      server.proposeOperation(tooLarge),
      "too_large",
      /1001 bytes exceeds the limit of 1000 bytes; split it/,
    );
    await server.proposeOperation(fits);

    assertEquals(nodeHasKey(follower, "key"), true);
  });
});

Deno.test("an operation of an unknown kind is rejected, and the node keeps running", async () => {
  await withGroup(settings(1), async (group) => {
    const leader = await groupLeader(group);
    const kind: RaftOperationKind = JSON.parse('"no such kind"');
    const request = leader.server.proposeOperation({ ...put("k"), kind });

    await assertRefused(request, "bad_call", /Unknown operation kind "no such kind"; valid kinds/);
    await putAll(leader, ["after"]);
  });
});

Deno.test("invalid membership changes are rejected, and change nothing", async () => {
  await withGroup(settings(), async (group) => {
    const leader = await groupLeader(group);
    // A leader accepts membership changes only after a commit in its term.
    await putAll(leader, ["the term is open"]);
    const { server } = leader;
    const before = server.status();

    const table: readonly (readonly [() => Promise<void>, RegExp])[] = [
      [() => server.addMember(member(1)), /ID already exists; remove it first/],
      [() => server.addMember(member(0)), INVALID_MEMBER_ID],
      [() => server.addMember(member(1.5)), INVALID_MEMBER_ID],
      [() => server.addMember(member(4, 0)), INVALID_INCARNATION],
      [() => server.removeMember(9), UNKNOWN_MEMBER],
      [() => server.promoteMember(9), UNKNOWN_MEMBER],
      [() => server.promoteMember(1), /already a voter/],
      [() => server.moveMember(9, "x"), UNKNOWN_MEMBER],
      [() => server.removeMember(2, { expectedIndex: 999 }), /a concurrent change was applied first/],
      [() => server.transferLeadership(9), /specify a reachable voter/],
    ];
    for (const [call, message] of table) {
      await assertRefused(call(), "membership", message);
    }

    assertEquals(server.status().configuration, before.configuration);
    assertEquals(server.status().lastIndex, before.lastIndex);
  });
});

Deno.test("the second of two concurrent membership changes is rejected", async () => {
  await withGroup(settings(), async (group) => {
    const leader = await groupLeader(group);
    await putAll(leader, ["the term is open"]);

    const first = leader.server.addMember({ ...member(4), role: "learner" });
    const second = leader.server.addMember({ ...member(5), role: "learner" });

    await assertRefused(second, "membership", /another change is in progress/);
    await first;
    const ids = leader.server.status().members.map(({ id }) => id);
    assertEquals(ids, [1, 2, 3, 4]);
  });
});

Deno.test("removeMember() refuses a removal that would lose the quorum", async () => {
  await withGroup(settings(), async (group) => {
    const leader = await groupLeader(group);
    await putAll(leader, ["the term is open"]);
    const [first, second] = [...group.nodes.values()].filter((node) => node !== leader);
    await second?.server.stop();
    await untilGroup(group, "the leader sees it", () => leader.server.status().members.some(({ gone }) => gone));

    const request = leader.server.removeMember(first?.id ?? 0);
    await assertRefused(request, "membership", /bring an unreachable voter online first/);
  });
});

Deno.test("addMember() accepts members up to MAX_MEMBERS", async () => {
  await withGroup(settings(1), async (group) => {
    const { server } = await groupLeader(group);

    await server.proposeOperation(put("the term is open"));
    const learner = (id: NodeId): NewMember => ({ ...member(id), role: "learner" });
    for (let id = 2; id <= MAX_MEMBERS; id++) {
      await server.addMember(learner(id));
    }
    const request = server.addMember(learner(MAX_MEMBERS + 1));

    await assertRefused(request, "membership", /31 members is reached; remove one first/);
  });
});

Deno.test("stop() fails all pending and later calls", async () => {
  await withGroup(settings(), async (group) => {
    const leader = await groupLeader(group);
    await putAll(leader, ["the term is open"]);
    group.network.isolate(leader.id, true);
    const { server } = leader;
    const timeoutMs = 60_000;
    const waiting = [
      server.proposeOperation(put("k"), { timeoutMs }),
      server.read(() => null, { timeoutMs }),
      server.addMember(member(4), { timeoutMs }),
      server.transferLeadership(0, { timeoutMs }),
    ].map(raftError);

    await server.stop({ transferLeadership: false });

    for (const error of await Promise.all(waiting)) {
      assertEquals(error.code, "stopped");
      assertMatch(error.message, /create a new server on its store/);
    }
    for (
      const call of [
        server.proposeOperation(put("k")),
        server.read(() => null),
        server.read(() => null, { consistency: "stale" }),
        server.removeMember(1),
        server.transferLeadership(),
      ]
    ) {
      await assertRefused(call, "stopped", /use another member/);
    }
    assertEquals(server.status().id, 1);
    await server.stop();
  });
});

/** A node that belongs to no group yet. */
function loneServer(
  id: NodeId = 1,
  cluster: Partial<RaftServerOptions["cluster"]> = {},
  options: Partial<RaftServerOptions> = {},
): RaftServer {
  return createRaftServer({
    id,
    cluster: { clusterId: "test", ...cluster },
    stateMachine: createKvMachine(),
    store: createMemoryLogStore(),
    transport: createMemoryNetwork().transport(id),
    ...options,
  });
}

Deno.test("createRaftServer() rejects invalid options", async (t) => {
  const table: readonly (readonly [string, () => unknown])[] = [
    ["ID too low", () => loneServer(0)],
    ["ID too high", () => loneServer(1001)],
    ["empty cluster ID", () => loneServer(1, { clusterId: "" })],
    ["no heartbeat interval", () => loneServer(1, { heartbeatIntervalMs: 0 })],
    ["short election timeout", () => loneServer(1, { electionTimeoutMs: 299 })],
    ["entry size too low", () => loneServer(1, { maxEntrySizeBytes: 0 })],
    ["entry size too high", () => loneServer(1, { maxEntrySizeBytes: 2 ** 40 })],
    ["negative snapshot distance", () => loneServer(1, { snapshotDistance: -1 })],
  ];
  const messages: Record<string, string> = {};

  for (const [name, call] of table) {
    const error = assertThrows(call, RaftError);
    assertEquals(error.code, "bad_call");
    messages[name] = error.message;
  }

  await assertWording(t, messages);
});

Deno.test("bootstrap() rejects invalid initial members", async () => {
  const learner = { ...member(1), role: "learner" } as const;
  const table: readonly (readonly [readonly NewMember[], RegExp])[] = [
    [[], NOT_INITIAL_MEMBER],
    [[member(2)], NOT_INITIAL_MEMBER],
    [[member(1), member(1)], /Duplicate member ID 1/],
    [[member(1, 0)], INVALID_INCARNATION],
    [[learner], /must be a voter/],
  ];
  for (const [members, message] of table) {
    const server = loneServer();
    const { isEmpty } = await server.initialize();

    assertEquals(isEmpty, true);
    await assertRefused(server.bootstrap(members), "bad_call", message);
    await server.stop();
  }
});

Deno.test("lifecycle calls in the wrong order are rejected with a hint", async () => {
  const server = loneServer();
  await assertRefused(server.proposeOperation(put("k")), "bad_call", /start/);
  await assertRefused(server.bootstrap([member(1)]), "bad_call", /Call bootstrap/);

  const { identity } = await server.initialize();
  const initialMembers = [member(1, identity.incarnation)];
  await server.bootstrap(initialMembers);
  await assertRefused(server.bootstrap(initialMembers), "bad_call", /already bootstrapped/);

  await server.start();
  await assertRefused(server.start(), "bad_call", /already started/);
  await assertRefused(server.initialize(), "bad_call", /already initialized/);
  await server.stop();
});

Deno.test("start() refuses a state machine that has already applied entries", async () => {
  await withGroup(settings(1), async (group) => {
    const used = await groupLeader(group);
    await putAll(used, ["k"]);
    await stopGroup(group);

    const again = loneServer(1, {}, { stateMachine: used.machine });
    await assertRefused(again.start(), "bad_call", /start with a new/);
    await again.stop();
  });
});

Deno.test("a store in memory refuses another cluster and another node", async () => {
  const store = createMemoryLogStore();
  await loneServer(1, {}, { store }).initialize();
  const others = [loneServer(1, { clusterId: "other" }, { store }), loneServer(2, {}, { store })];
  for (const server of others) {
    const request = server.initialize();
    await assertRefused(request, "bad_call", /node 1 of "test"; give each node/);
  }
});

Deno.test("a change requested at the moment of an election waits for the term's first commit", async () => {
  await withGroup(settings(), async (group) => {
    const former = await groupLeader(group);
    await putAll(former, ["before"]);
    const { server, id } = await followerOf(group);
    const moved = Promise.withResolvers<void>();
    const unsubscribe = server.onChange(() => {
      if (server.status().role !== "leader") return;
      unsubscribe();
      moved.resolve(server.moveMember(former.id, "elsewhere"));
    });

    await Promise.all([former.server.transferLeadership(id), moved.promise]);

    assertEquals(server.status().members.find(({ id }) => id === former.id)?.address, "elsewhere");
  });
});
