// Tests the replicated state machine, which consists of named parts such as "kv", "log" and "tokens".
import { assert, assertEquals, assertThrows } from "@std/assert";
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

const assertWording = wordingOf(import.meta.url);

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

/** Returns a function that applies an operation to the named part, at the next log index. */
function applierOf(
  machine: NodeMachine,
): (part: string, data: Uint8Array, idempotencyKey?: IdempotencyKey | null) => Uint8Array {
  return (part, data, idempotencyKey = null) =>
    machine.applyOperation(
      {
        kind: "custom",
        data: encodePartOperation({
          part: present(STATE_PARTS.find(({ name }) => name === part), part).id,
          idempotencyKey,
          data,
        }),
      },
      machine.getLastAppliedIndex() + 1,
      termOf(machine),
    );
}

/** A term that increases every 100 entries. */
function termOf(machine: NodeMachine): number {
  return 1 + Math.floor(machine.getLastAppliedIndex() / 100);
}

function tokenOf(name: string): Uint8Array {
  return encodeJson({
    type: "create",
    token: { name, right: "read", prefix: "", hash: `hash of ${name}`, createdAtMs: 1, expiresAtMs: null },
  });
}

function keyOf(key: number, request: number): IdempotencyKey {
  return { key: new Uint8Array(16).fill(key), fingerprint: new Uint8Array(16).fill(request) };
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

Deno.test("a retried request returns the first result and changes nothing", () => {
  const machine = new NodeMachine(STATE_PARTS);
  const apply = applierOf(machine);
  const idempotencyKey = keyOf(1, 1);

  const first = apply("log", append("a"), idempotencyKey);
  const plain = apply("log", append("b"));
  const again = apply("log", append("a"), idempotencyKey);

  // A result's first byte is its status.
  assertEquals(first[0], IDEMPOTENCY_OK);
  assertEquals(again, first);
  assert(plain[0] !== undefined);
  assertEquals(machine.get(REPLICATED_LOG).lastPosition(), 2);
});

Deno.test("an idempotency key that is reused for another request is rejected", () => {
  const machine = new NodeMachine(STATE_PARTS);
  const apply = applierOf(machine);
  apply("kv", put("a", "1"), keyOf(1, 1));

  assertEquals(apply("kv", put("a", "2"), keyOf(1, 2)), Uint8Array.of(IDEMPOTENCY_KEY_REUSED));
  assertEquals(machine.get(KV).get("a")?.value, "1");
  assertEquals(machine.getLastAppliedIndex(), 2);
});

Deno.test("a snapshot is consistent across all parts, even if operations are applied while it is read", () => {
  const machine = new NodeMachine(STATE_PARTS);
  const apply = applierOf(machine);
  for (let n = 0; n < 200; n++) {
    apply("kv", put(`key ${n}`, "before"), keyOf(n, n));
    apply("log", append(`entry ${n}`));
  }
  apply("members", encodeJson(INFO));
  apply("cluster", CLUSTER.commands.encode(REGISTER));
  apply("secret", CLUSTER_SECRET.commands.encode({ type: "rotate", secret: "another", unknownTo: [] }));
  apply("tokens", tokenOf("a"));
  apply("tokens", tokenOf("b"));
  const before = contentOf(machine);
  const index = machine.getLastAppliedIndex();

  const pieces: Uint8Array[] = [];
  let n = 0;
  for (const piece of machine.createSnapshot(index)) {
    pieces.push(piece);
    apply("kv", put(`key ${n++}`, "after"));
    apply("kv", put(`new ${n}`, "after"), keyOf(n, 250));
    apply("log", append("after"));
    apply("members", encodeJson({ ...INFO, name: `after ${n}` }));
    apply("cluster", CLUSTER.commands.encode({ ...REGISTER, port: n }));
    apply("tokens", tokenOf(`after ${n}`));
  }
  assert(n > 3, "nothing was applied in between");

  const copy = new NodeMachine(STATE_PARTS);
  const restore = copy.restoreFromSnapshot(index);
  for (const piece of pieces) restore.piece(piece);
  restore.done();
  assertEquals(contentOf(copy), before);

  // The copy still recognizes a retry.
  const retried = applierOf(copy)("kv", put("key 7", "before"), keyOf(7, 7));
  assertEquals(retried[0], IDEMPOTENCY_OK);
  assertEquals(copy.get(KV).revision(), 200);
});

Deno.test("a restore replaces the state only when it is done", () => {
  const source = new NodeMachine(STATE_PARTS);
  applierOf(source)("kv", put("new", "1"));
  const target = new NodeMachine(STATE_PARTS);
  const apply = applierOf(target);
  apply("kv", put("old", "1"));
  apply("members", encodeJson(INFO));
  const before = contentOf(target);

  const pieces = [...source.createSnapshot(1)];
  const abandoned = target.restoreFromSnapshot(1);
  for (const piece of pieces) abandoned.piece(piece);
  assertEquals(contentOf(target), before);

  const restore = target.restoreFromSnapshot(1);
  for (const piece of pieces) restore.piece(piece);
  restore.done();
  assertEquals(contentOf(target), contentOf(source));
});

Deno.test("restoring a snapshot without tokens removes the existing ones", () => {
  const source = new NodeMachine(STATE_PARTS);
  const apply = applierOf(source);
  apply("tokens", tokenOf("a"));
  apply("tokens", encodeJson({ type: "revoke", name: "a" }));
  const pieces = [...source.createSnapshot(2)];

  const target = new NodeMachine(STATE_PARTS);
  applierOf(target)("tokens", tokenOf("old"));
  const restore = target.restoreFromSnapshot(2);
  for (const piece of pieces) restore.piece(piece);
  restore.done();
  assertEquals(target.get(TOKENS).size, 0);
});

Deno.test("a snapshot with an unknown part is rejected", async (t) => {
  const restore = new NodeMachine(STATE_PARTS).restoreFromSnapshot(1);
  await assertWording(t, assertThrows(() => restore.piece(Uint8Array.of(99)), RangeError).message);
});

Deno.test("a snapshot includes the state of the WAL archive", () => {
  const [machine, copy] = [new NodeMachine(STATE_PARTS), new NodeMachine(STATE_PARTS)];
  const report = usableRepositoryReport();
  const command: ArchiveCommand = { type: "target", member: 2, report };
  const data = new TextEncoder().encode(JSON.stringify(command));

  applierOf(machine)("archive", data);
  const restore = copy.restoreFromSnapshot(1);

  for (const piece of machine.createSnapshot(1)) restore.piece(piece);
  restore.done();

  assertEquals(copy.get(ARCHIVE), { ...NO_ARCHIVE, targets: { 2: report } });
});
