// Tests the replicated state machine, which consists of named parts such as "kv" (a key-value store), "log" (an
// append-only list) and "tokens". An operation with an idempotency key is applied once, however often it is retried.
// A snapshot is a sequence of pieces, each of which begins with the ID of its part.
//
// `apply(machine, part, command, key)` applies a command as the next log entry, and `keyOf(n)` is an idempotency key.
import { assertEquals, assertGreater, assertStringIncludes, assertThrows } from "@std/assert";
import { encodeJson, present } from "../../../base/mod.ts";
import { type ArchiveCommand, NO_ARCHIVE } from "../../../pg/backup/archive/mod.ts";
import type { ClusterCommand } from "../../../pg/cluster/mod.ts";
import { textToByteString } from "../../../raft/node/mod.ts";
import { usableRepositoryReport } from "../../../tests/kits/pg/archive/archive_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { ARCHIVE } from "../../backup/member.ts";
import { CLUSTER } from "../../ha/state.ts";
import { encodeKvOperation } from "../../kv/operation.ts";
import { KV, REPLICATED_LOG } from "../../kv/state.ts";
import { CLUSTER_SECRET } from "../../members/credentials/secret_state.ts";
import { STATE_PARTS } from "../../node.ts";
import { TOKENS } from "../tokens.ts";
import { encodePartOperation } from "./envelope.ts";
import { IDEMPOTENCY_KEY_REUSED, IDEMPOTENCY_OK, type IdempotencyKey } from "./idempotency.ts";
import { NodeMachine } from "./machine.ts";
import { MEMBER_TABLE, type MemberInfo } from "./member_table.ts";

/** Compares a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

// Sample commands for the parts "members" and "cluster". Their values do not matter.
const INFO: MemberInfo = { id: 2, name: "node2", api: "10.0.0.2:8008", kind: "witness", version: "1.2.3", maxLevel: 1 };

const REGISTER: ClusterCommand = {
  type: "register",
  id: 2,
  host: "10.0.0.2",
  port: 5432,
  version: "15.18",
  mode: "strict",
  verifier: "verifier of 2",
};

/** The number of keys in a populated machine. Each write of one has raised the key-value store's revision by 1. */
const KEY_COUNT = 200;

Deno.test("a retried request returns its first result instead of being applied again", () => {
  const machine = new NodeMachine(STATE_PARTS);
  const first = apply(machine, "log", append("a"), keyOf(1));
  apply(machine, "log", append("b"));

  const retried = apply(machine, "log", append("a"), keyOf(1));

  const [status] = first;
  assertEquals(status, IDEMPOTENCY_OK);
  assertEquals(retried, first);
  assertEquals(machine.get(REPLICATED_LOG).lastPosition(), 2, "one entry each for a and b");
});

Deno.test("a request without an idempotency key returns a result too", () => {
  const result = apply(new NodeMachine(STATE_PARTS), "log", append("b"));

  assertGreater(result.length, 0);
});

Deno.test("an idempotency key that is reused for another request is rejected", () => {
  const machine = new NodeMachine(STATE_PARTS);
  apply(machine, "kv", put("a", "1"), keyOf(1, { request: 1 }));

  const result = apply(machine, "kv", put("a", "2"), keyOf(1, { request: 2 }));

  assertEquals(result, Uint8Array.of(IDEMPOTENCY_KEY_REUSED));
  assertEquals(machine.get(KV).get("a")?.value, "1");
  assertEquals(machine.getLastAppliedIndex(), 2, "the rejected entry still counts as applied");
});

Deno.test("a snapshot is consistent across all parts, even if operations are applied while it is read", () => {
  const machine = createPopulatedMachine();
  const before = contentOf(machine);

  // This changes the state after each piece that is read.
  const snapshot = takeSnapshot(machine, (n) => {
    apply(machine, "kv", put(`key ${n - 1}`, "after"));
    apply(machine, "kv", put(`new ${n}`, "after"), keyOf(KEY_COUNT + n));
    apply(machine, "log", append("after"));
    apply(machine, "members", encodeJson({ ...INFO, name: `after ${n}` }));
    apply(machine, "cluster", CLUSTER.commands.encode({ ...REGISTER, port: n }));
    apply(machine, "tokens", createToken(`after ${n}`));
  });

  assertGreater(snapshot.pieces.length, 3, "operations were applied between several pieces");
  assertEquals(contentOf(restore(snapshot)), before);
});

Deno.test("a restored machine recognizes the retry of a request from before the snapshot", () => {
  const restored = restore(takeSnapshot(createPopulatedMachine()));

  // The machine was populated with this very request, among others.
  const [status] = apply(restored, "kv", put("key 7", "before"), keyOf(7));

  assertEquals(status, IDEMPOTENCY_OK);
  assertEquals(restored.get(KV).revision(), KEY_COUNT, "the retry has written nothing");
});

Deno.test("a restore replaces the state only when it is done", () => {
  const source = new NodeMachine(STATE_PARTS);
  apply(source, "kv", put("new", "1"));
  const snapshot = takeSnapshot(source);
  const target = new NodeMachine(STATE_PARTS);
  apply(target, "kv", put("old", "1"));
  apply(target, "members", encodeJson(INFO));
  const before = contentOf(target);

  const abandoned = target.restoreFromSnapshot(snapshot.index);
  for (const piece of snapshot.pieces) abandoned.piece(piece);
  assertEquals(contentOf(target), before);

  restore(snapshot, target);
  assertEquals(contentOf(target), contentOf(source));
});

Deno.test("restoring a snapshot without tokens removes the existing ones", () => {
  const source = new NodeMachine(STATE_PARTS);
  apply(source, "tokens", createToken("a"));
  apply(source, "tokens", encodeJson({ type: "revoke", name: "a" }));
  const target = new NodeMachine(STATE_PARTS);
  apply(target, "tokens", createToken("old"));

  restore(takeSnapshot(source), target);

  assertEquals(target.get(TOKENS).size, 0);
});

Deno.test("a snapshot with an unknown part is rejected", async (t) => {
  const unknownPartId = 99;

  const error = assertThrows(() => restore({ index: 1, pieces: [Uint8Array.of(unknownPartId)] }), RangeError);

  assertStringIncludes(error.message, "Part 99 of the replicated state is unknown");
  await assertWording(t, error.message);
});

Deno.test("a snapshot includes the state of the WAL archive", () => {
  const machine = new NodeMachine(STATE_PARTS);
  // Node 2 reports on its backup repository, which the command calls its target.
  const report = usableRepositoryReport();
  const command: ArchiveCommand = { type: "target", member: 2, report };
  apply(machine, "archive", encodeJson(command));

  const restored = restore(takeSnapshot(machine));

  assertEquals(restored.get(ARCHIVE), { ...NO_ARCHIVE, targets: { 2: report } });
});

function put(key: string, value: string): Uint8Array {
  return encodeKvOperation({
    type: "put",
    key: textToByteString(key),
    value: textToByteString(value),
    returnPrevious: false,
  });
}

function append(data: string): Uint8Array {
  return new TextEncoder().encode(data);
}

function createToken(name: string): Uint8Array {
  return encodeJson({
    type: "create",
    token: { name, right: "read", prefix: "", hash: `hash of ${name}`, createdAtMs: 1, expiresAtMs: null },
  });
}

/** The idempotency key number `key`, with the fingerprint of the request number `request`. */
function keyOf(key: number, { request = key } = {}): IdempotencyKey {
  return { key: new Uint8Array(16).fill(key), fingerprint: new Uint8Array(16).fill(request) };
}

/** Applies a command to the named part as the next log entry, and returns the result. */
function apply(
  machine: NodeMachine,
  partName: string,
  command: Uint8Array,
  idempotencyKey: IdempotencyKey | null = null,
): Uint8Array {
  const part = present(STATE_PARTS.find(({ name }) => name === partName), partName).id;
  const data = encodePartOperation({ part, idempotencyKey, data: command });
  const lastIndex = machine.getLastAppliedIndex();
  // A long log spans several terms.
  const term = 1 + Math.floor(lastIndex / 100);
  return machine.applyOperation({ kind: "custom", data }, lastIndex + 1, term);
}

interface Snapshot {
  readonly index: number;
  readonly pieces: readonly Uint8Array[];
}

/** Takes a snapshot, and calls `afterPiece` each time that it has read a piece. */
function takeSnapshot(machine: NodeMachine, afterPiece = (_count: number): void => {}): Snapshot {
  const index = machine.getLastAppliedIndex();
  const pieces: Uint8Array[] = [];
  for (const piece of machine.createSnapshot(index)) {
    pieces.push(piece);
    afterPiece(pieces.length);
  }
  return { index, pieces };
}

function restore({ index, pieces }: Snapshot, target = new NodeMachine(STATE_PARTS)): NodeMachine {
  const restoring = target.restoreFromSnapshot(index);
  for (const piece of pieces) restoring.piece(piece);
  restoring.done();
  return target;
}

/** Creates a machine with content in each part that {@linkcode contentOf} shows. */
function createPopulatedMachine(): NodeMachine {
  const machine = new NodeMachine(STATE_PARTS);
  for (let n = 0; n < KEY_COUNT; n++) {
    apply(machine, "kv", put(`key ${n}`, "before"), keyOf(n));
    apply(machine, "log", append(`entry ${n}`));
  }
  apply(machine, "members", encodeJson(INFO));
  apply(machine, "cluster", CLUSTER.commands.encode(REGISTER));
  apply(machine, "secret", CLUSTER_SECRET.commands.encode({ type: "rotate", secret: "another", unknownTo: [] }));
  apply(machine, "tokens", createToken("a"));
  apply(machine, "tokens", createToken("b"));
  return machine;
}

/** The state of a machine, in a form that can be compared. */
function contentOf(machine: NodeMachine): unknown {
  const [kv, log] = [machine.get(KV), machine.get(REPLICATED_LOG)];
  return {
    applied: machine.getLastAppliedIndex(),
    revision: kv.revision(),
    digest: kv.digest(),
    keys: kv.list("").records,
    entries: log.readRange(1, { limit: 1000 }),
    members: [...machine.get(MEMBER_TABLE)],
    cluster: machine.get(CLUSTER),
    secret: machine.get(CLUSTER_SECRET),
    tokens: [...machine.get(TOKENS)],
  };
}
