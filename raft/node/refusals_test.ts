// The calls that a RaftServer refuses, each with an error code and a message that says what to do. `withGroup()` starts
// a cluster of key-value state machines on an in-memory network, with IDs from 1, and `putAll()` commits keys.
//
// A member's incarnation is a positive number that identifies its data directory. A learner has no vote.
// `assertWording()` compares texts with their snapshot in tests/wording/snapshots.

import { assert, assertEquals, assertMatch, assertStringIncludes, assertThrows } from "@std/assert";
import { present } from "../../base/mod.ts";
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
  type TestGroup,
  type TestServer,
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

const assertWording = wordingOf(import.meta.url);

/** How many proposals a node lets wait at a time. */
const MAX_PENDING_PROPOSALS = 8192;
const NO_LEADER = 0;
const UNKNOWN_ID = 9;

const oneNode = (): GroupSettings => ({ size: 1, storeOf: memoryStores() });
const threeNodes = (): GroupSettings => ({ size: 3, storeOf: memoryStores() });

async function assertRefused(request: Promise<unknown>, code: RaftErrorCode, message: RegExp): Promise<RaftError> {
  const error = await raftError(request);
  assertEquals(error.code, code, error.message);
  assertMatch(error.message, message);
  return error;
}

function member(id: NodeId, changes: Partial<NewMember> = {}): NewMember {
  return { id, incarnation: 7, address: "", ...changes };
}

function learner(id: NodeId): NewMember {
  return member(id, { role: "learner" });
}

/** Waits for a leader that has committed in its term. Only then does it accept membership changes. */
async function establishedLeader(group: TestGroup): Promise<TestServer> {
  const leader = await groupLeader(group);
  await putAll(leader, ["before"]);
  return leader;
}

/** Waits for an established leader, and cuts it off from the others. */
async function isolatedLeader(group: TestGroup): Promise<TestServer> {
  const leader = await establishedLeader(group);
  group.network.isolate(leader.id, true);
  return leader;
}

Deno.test("a follower that may not forward a proposal names the leader", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const { server } = await followerOf(group);

    const request = server.proposeOperation(put("k"), { forward: false });

    const error = await assertRefused(request, "not_leader", /send .* leader/);
    assertEquals(error.leader, { id: leader.id, address: "" });
    assertEquals(nodeHasKey(leader, "k"), false);
  });
});

Deno.test("a follower refers administrative calls to the leader", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const { server } = await followerOf(group);

    const requests = [server.addMember(member(4)), server.removeMember(1), server.transferLeadership()];

    for (const request of requests) {
      const error = await assertRefused(request, "not_leader", /send the request to the leader/);
      assertEquals(error.leader?.id, leader.id);
    }
  });
});

Deno.test("a proposal that failed with no_quorum is never applied", async () => {
  await withGroup(threeNodes(), async (group) => {
    const isolated = await followerOf(group);
    group.network.isolate(isolated.id, true);
    await untilGroup(group, "no leader", () => isolated.server.status().leaderId === NO_LEADER);
    const request = isolated.server.proposeOperation(put("k"), { timeoutMs: 100 });
    await assertRefused(request, "no_quorum", /nothing was changed/);

    group.network.isolate(isolated.id, false);
    await putAll(await groupLeader(group), ["after"]);

    assertEquals(await isolated.server.read(() => nodeHasKey(isolated, "k")), false);
  });
});

Deno.test("a proposal on an isolated leader fails with outcome_unknown", async () => {
  await withGroup(threeNodes(), async (group) => {
    const { server } = await isolatedLeader(group);

    const request = server.proposeOperation(put("k"), { timeoutMs: 100 });

    await assertRefused(request, "outcome_unknown", /may still be applied/);
  });
});

Deno.test("a membership change on an isolated leader fails with outcome_unknown", async () => {
  await withGroup(threeNodes(), async (group) => {
    const { server } = await isolatedLeader(group);

    const request = server.addMember(member(4), { timeoutMs: 100 });

    await assertRefused(request, "outcome_unknown", /check the member list before/);
  });
});

Deno.test("proposals are refused as busy only while too many are pending", async () => {
  await withGroup(oneNode(), async (group) => {
    const { server } = await groupLeader(group);
    const accepted = keysOf("k", MAX_PENDING_PROPOSALS).map((key) => server.proposeOperation(put(key)));

    const tooMany = server.proposeOperation(put("one too many"));

    await assertRefused(tooMany, "busy", /try again/);
    await Promise.all(accepted);
    await server.proposeOperation(put("now it fits"));
  });
});

Deno.test("a follower refuses an operation over maxEntrySizeBytes", async () => {
  await withGroup({ ...threeNodes(), cluster: { maxEntrySizeBytes: 1000 } }, async (group) => {
    const { server } = await followerOf(group);
    const tooLarge: RaftOperation = { kind: "custom", data: new Uint8Array(1001) };

    const request = server.proposeOperation(tooLarge);

    await assertRefused(request, "too_large", /1001 bytes exceeds the limit of 1000 bytes; split it/);
    await server.proposeOperation(put("after"));
  });
});

Deno.test("a follower accepts an operation of exactly maxEntrySizeBytes", async () => {
  const operation = put("key", "v".repeat(1000));
  await withGroup({ ...threeNodes(), cluster: { maxEntrySizeBytes: operation.data.length } }, async (group) => {
    const follower = await followerOf(group);

    await follower.server.proposeOperation(operation);

    assert(nodeHasKey(follower, "key"));
  });
});

Deno.test("an operation of an unknown kind is refused without stopping the node", async () => {
  await withGroup(oneNode(), async (group) => {
    const leader = await groupLeader(group);
    // A caller without types could pass this.
    const kind: RaftOperationKind = JSON.parse('"no such kind"');

    const request = leader.server.proposeOperation({ ...put("k"), kind });

    await assertRefused(request, "bad_call", /Unknown operation kind "no such kind"; valid kinds/);
    await putAll(leader, ["after"]);
  });
});

// The cluster has the voters 1 to 3.
const INVALID_CHANGES: readonly { name: string; call: (leader: RaftServer) => Promise<void>; message: RegExp }[] = [
  {
    name: "adding an ID that is taken",
    call: (leader) => leader.addMember(member(1)),
    message: /ID already exists; remove it first/,
  },
  { name: "adding ID 0", call: (leader) => leader.addMember(member(0)), message: /must be an integer from 1 to 1000/ },
  {
    name: "adding a fractional ID",
    call: (leader) => leader.addMember(member(1.5)),
    message: /must be an integer from 1 to 1000/,
  },
  {
    name: "adding incarnation 0",
    call: (leader) => leader.addMember(member(4, { incarnation: 0 })),
    message: /Incarnation 0 .* is invalid; use the one that its initialize\(\) returns/,
  },
  {
    name: "removing an unknown member",
    call: (leader) => leader.removeMember(UNKNOWN_ID),
    message: /no member has this ID; check/,
  },
  {
    name: "promoting an unknown member",
    call: (leader) => leader.promoteMember(UNKNOWN_ID),
    message: /no member has this ID; check/,
  },
  { name: "promoting a voter", call: (leader) => leader.promoteMember(1), message: /already a voter/ },
  {
    name: "moving an unknown member",
    call: (leader) => leader.moveMember(UNKNOWN_ID, "x"),
    message: /no member has this ID; check/,
  },
  {
    name: "a change that expects another configuration",
    call: (leader) => leader.removeMember(2, { expectedIndex: 999 }),
    message: /a concurrent change was applied first/,
  },
  {
    name: "a transfer to an unknown member",
    call: (leader) => leader.transferLeadership(UNKNOWN_ID),
    message: /specify a reachable voter/,
  },
];

Deno.test("a leader refuses an invalid change without writing to its log", async (t) => {
  await withGroup(threeNodes(), async (group) => {
    const { server } = await establishedLeader(group);
    const before = server.status();

    for (const { name, call, message } of INVALID_CHANGES) {
      await t.step(name, async () => {
        await assertRefused(call(server), "membership", message);

        assertEquals(server.status().configuration, before.configuration);
        assertEquals(server.status().lastIndex, before.lastIndex);
      });
    }
  });
});

Deno.test("the second of two concurrent membership changes is refused", async () => {
  await withGroup(threeNodes(), async (group) => {
    const { server } = await establishedLeader(group);

    const first = server.addMember(learner(4));
    const second = server.addMember(learner(5));

    await assertRefused(second, "membership", /another change is in progress/);
    await first;
    assertEquals(server.status().members.map(({ id }) => id), [1, 2, 3, 4]);
  });
});

Deno.test("a change requested at the moment of an election is delayed instead of refused", async () => {
  await withGroup(threeNodes(), async (group) => {
    const former = await establishedLeader(group);
    const next = await followerOf(group);
    const moved = Promise.withResolvers<void>();
    // The listener runs before the new leader has committed in its term.
    const unsubscribe = next.server.onChange(() => {
      if (next.server.status().role !== "leader") return;
      unsubscribe();
      moved.resolve(next.server.moveMember(former.id, "elsewhere"));
    });

    await Promise.all([former.server.transferLeadership(next.id), moved.promise]);

    assertEquals(next.server.status().members.find(({ id }) => id === former.id)?.address, "elsewhere");
  });
});

Deno.test("removeMember() refuses a removal that would lose the quorum", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await establishedLeader(group);
    const running = await followerOf(group);
    const third = present([...group.nodes.values()].find((node) => node !== leader && node !== running), "a node");
    await third.server.stop();
    await untilGroup(group, "the leader sees it", () => leader.server.status().members.some(({ gone }) => gone));

    // That would leave two voters, both needed for a quorum, of which one is down.
    const request = leader.server.removeMember(running.id);

    await assertRefused(request, "membership", /bring an unreachable voter online first/);
  });
});

Deno.test("addMember() refuses more than MAX_MEMBERS members", async () => {
  await withGroup(oneNode(), async (group) => {
    const { server } = await establishedLeader(group);
    for (let id = 2; id <= MAX_MEMBERS; id++) await server.addMember(learner(id));

    const request = server.addMember(learner(MAX_MEMBERS + 1));

    await assertRefused(request, "membership", new RegExp(`${MAX_MEMBERS} members is reached; remove one first`));
  });
});

Deno.test("stop() fails all pending calls", async () => {
  await withGroup(threeNodes(), async (group) => {
    const { server } = await isolatedLeader(group);
    const timeoutMs = 60_000;
    const anyTarget = 0;
    const pending = [
      server.proposeOperation(put("k"), { timeoutMs }),
      server.read(() => null, { timeoutMs }),
      server.addMember(member(4), { timeoutMs }),
      server.transferLeadership(anyTarget, { timeoutMs }),
    ].map(raftError);

    await server.stop({ transferLeadership: false });

    for (const error of await Promise.all(pending)) {
      assertEquals(error.code, "stopped");
      assertMatch(error.message, /create a new server on its store/);
    }
  });
});

Deno.test("a stopped server refuses every call except status() and stop()", async () => {
  await withGroup(threeNodes(), async (group) => {
    const { server, id } = await isolatedLeader(group);

    await server.stop({ transferLeadership: false });

    const hint = /use another member/;
    await assertRefused(server.proposeOperation(put("k")), "stopped", hint);
    await assertRefused(server.read(() => null), "stopped", hint);
    await assertRefused(server.read(() => null, { consistency: "stale" }), "stopped", hint);
    await assertRefused(server.removeMember(1), "stopped", hint);
    await assertRefused(server.transferLeadership(), "stopped", hint);
    assertEquals(server.status().id, id);
    await server.stop();
  });
});

type ServerChanges = Partial<Pick<RaftServerOptions, "id" | "stateMachine" | "store"> & RaftServerOptions["cluster"]>;

/** A server that belongs to no cluster yet. By default it is node 1 of "test". */
function loneServer(changes: ServerChanges = {}): RaftServer {
  const { id = 1, stateMachine = createKvMachine(), store = createMemoryLogStore(), ...cluster } = changes;
  const transport = createMemoryNetwork().transport(id);
  return createRaftServer({ id, cluster: { clusterId: "test", ...cluster }, stateMachine, store, transport });
}

Deno.test("createRaftServer() rejects invalid options", async (t) => {
  const cases: Record<string, { options: ServerChanges; says: string }> = {
    "ID too low": { options: { id: 0 }, says: "from 1 to 1000" },
    "ID too high": { options: { id: 1001 }, says: "from 1 to 1000" },
    "empty cluster ID": { options: { clusterId: "" }, says: "must not be empty" },
    "no heartbeat interval": { options: { heartbeatIntervalMs: 0 }, says: "must be above 0" },
    "short election timeout": { options: { electionTimeoutMs: 299 }, says: "3 times heartbeatIntervalMs 100" },
    "entry size too low": { options: { maxEntrySizeBytes: 0 }, says: "from 1 to 33554432" },
    "entry size too high": { options: { maxEntrySizeBytes: 2 ** 40 }, says: "from 1 to 33554432" },
    "negative snapshot distance": { options: { snapshotDistance: -1 }, says: "must be a non-negative integer" },
  };
  const messages: Record<string, string> = {};

  for (const [name, { options, says }] of Object.entries(cases)) {
    const error = assertThrows(() => loneServer(options), RaftError);
    assertEquals(error.code, "bad_call");
    assertStringIncludes(error.message, says);
    messages[name] = error.message;
  }

  await assertWording(t, messages);
});

// The server is node 1.
const INVALID_INITIAL_MEMBERS = [
  { name: "no members", members: [], message: /Node 1 is not among the initial members; add it/ },
  {
    name: "members that lack this node",
    members: [member(2)],
    message: /Node 1 is not among the initial members; add it/,
  },
  { name: "a duplicate ID", members: [member(1), member(1)], message: /Duplicate member ID 1/ },
  {
    name: "incarnation 0",
    members: [member(1, { incarnation: 0 })],
    message: /Incarnation 0 .* is invalid; use the one that its initialize\(\) returns/,
  },
  { name: "members without a voter", members: [learner(1)], message: /must be a voter/ },
];

for (const { name, members, message } of INVALID_INITIAL_MEMBERS) {
  Deno.test(`bootstrap() refuses ${name}`, async () => {
    const server = loneServer();
    const { isEmpty } = await server.initialize();
    assert(isEmpty);

    await assertRefused(server.bootstrap(members), "bad_call", message);

    await server.stop();
  });
}

Deno.test("a server refuses lifecycle calls in the wrong order", async (t) => {
  // The steps take one server through initialize(), bootstrap() and start().
  const server = loneServer();

  await t.step("a proposal before start()", async () => {
    await assertRefused(server.proposeOperation(put("k")), "bad_call", /start/);
  });

  await t.step("bootstrap() before initialize()", async () => {
    await assertRefused(server.bootstrap([member(1)]), "bad_call", /Call bootstrap/);
  });

  await t.step("a second bootstrap()", async () => {
    const { identity } = await server.initialize();
    const members = [member(1, { incarnation: identity.incarnation })];
    await server.bootstrap(members);

    await assertRefused(server.bootstrap(members), "bad_call", /already bootstrapped/);
  });

  await t.step("a second start()", async () => {
    await server.start();

    await assertRefused(server.start(), "bad_call", /already started/);
  });

  await t.step("initialize() after start()", async () => {
    await assertRefused(server.initialize(), "bad_call", /already initialized/);
  });

  await server.stop();
});

Deno.test("start() refuses a state machine that has already applied entries", async () => {
  await withGroup(oneNode(), async (group) => {
    const used = await establishedLeader(group);
    await stopGroup(group);
    const server = loneServer({ stateMachine: used.machine });

    await assertRefused(server.start(), "bad_call", /start with a new/);

    await server.stop();
  });
});

for (const [owner, identity] of [["cluster", { clusterId: "other" }], ["node", { id: 2 }]] as const) {
  Deno.test(`initialize() refuses another ${owner}'s store in memory`, async () => {
    const store = createMemoryLogStore();
    await loneServer({ store }).initialize();

    const request = loneServer({ ...identity, store }).initialize();

    await assertRefused(request, "bad_call", /node 1 of "test"; give each node/);
  });
}
