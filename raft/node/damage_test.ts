// A Raft server whose log on disk is damaged, foreign or failing. Each test runs a group of one: node 1 of cluster
// "test", with a key-value state machine. A node must refuse such a log without changing it.
//
// `putAll()` commits keys through a node. `raftError()` returns the error that a call must fail with.

import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { crc32 } from "node:zlib";
import { present } from "../../base/mod.ts";
import { createKvMachine } from "../../server/kv/machine.ts";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import {
  fileStores,
  groupLeader,
  keysOf,
  nodeHasKey,
  putAll,
  raftError,
  restartGroupNode,
  stopGroup,
  type TestGroup,
  untilGroup,
  withGroup,
} from "../../tests/kits/raft/server/group_kit.ts";
import { RAFT } from "../../tests/wording/patterns/raft.ts";
import {
  CorruptLogError,
  createFileLogStore,
  ForeignStoreError,
  FORMAT_VERSION,
  NewerFormatError,
  StoreLockedError,
} from "../log/mod.ts";
import { SEGMENT_HEADER_BYTES } from "../log/segment_header.ts";
import type { RaftLogStore } from "../ports.ts";
import { createMemoryNetwork } from "../transport/mod.ts";
import { createRaftServer } from "./server.ts";

const KEYS = keysOf("k", 40);

/** Runs with a group of one that was stopped after it had acknowledged {@linkcode KEYS}. */
async function withStoppedNode(run: (group: TestGroup, directory: string) => Promise<void>): Promise<void> {
  await withTempDirectory(async (path) => {
    await withGroup({ size: 1, storeOf: fileStores(path) }, async (group) => {
      await putAll(await groupLeader(group), KEYS);
      await stopGroup(group);
      await run(group, `${path}/1`);
    });
  });
}

/** Restarts the node, and waits until it has all acknowledged keys. */
async function assertNothingLost(group: TestGroup): Promise<void> {
  const node = await restartGroupNode(group, 1);
  await untilGroup(group, "every key", () => KEYS.every((key) => nodeHasKey(node, key)));
}

/** Modifies a file during `run`, asserts that `run` does not write to it, and restores it. */
async function withChange(file: string, change: (bytes: Uint8Array) => void, run: () => Promise<void>): Promise<void> {
  const original = await Deno.readFile(file);
  const changed = original.slice();
  change(changed);
  await Deno.writeFile(file, changed);
  await run();
  assertEquals(crc32(await Deno.readFile(file)), crc32(changed));
  await Deno.writeFile(file, original);
}

/** Starts a new server on a directory, and stops it again. */
async function startOn(directory: string, { clusterId = "test", id = 1 } = {}): Promise<void> {
  const server = createRaftServer({
    id,
    cluster: { clusterId },
    stateMachine: createKvMachine(),
    store: createFileLogStore(directory),
    transport: createMemoryNetwork().transport(id),
  });
  try {
    await server.start();
  } finally {
    await server.stop();
  }
}

Deno.test("start() refuses a corrupt log, saying where the damage is", async () => {
  await withStoppedNode(async (group, directory) => {
    const file = await firstSegment(directory);
    // Any byte will do that is followed by further records.
    const inEarlyRecord = SEGMENT_HEADER_BYTES + 300;
    const flipBit = (bytes: Uint8Array): void => {
      bytes[inEarlyRecord] = present(bytes[inEarlyRecord], "a byte") ^ 0x10;
    };

    await withChange(file, flipBit, async () => {
      const error = await assertRejects(() => startOn(directory), CorruptLogError);

      assertEquals(error.file, file);
      // The offset is that of the damaged record's start.
      assert(error.offset <= inEarlyRecord);
      assertMatch(error.message, /corrupted at byte \d+: .* delete the directory raft\//);
    });

    await assertNothingLost(group);
  });
});

for (const [owner, identity] of [["cluster", { clusterId: "other" }], ["node", { id: 2 }]] as const) {
  Deno.test(`start() refuses another ${owner}'s log`, async () => {
    await withStoppedNode(async (group, directory) => {
      const error = await assertRejects(() => startOn(directory, identity), ForeignStoreError);

      // The message names the log's owner.
      assertMatch(error.message, /"test"|node 1/);
      await assertNothingLost(group);
    });
  });
}

Deno.test("start() refuses a log of a newer format", async () => {
  await withStoppedNode(async (group, directory) => {
    await withChange(await firstSegment(directory), raiseFormatVersion, async () => {
      await assertRejects(() => startOn(directory), NewerFormatError, RAFT.newerFormat);
    });

    await assertNothingLost(group);
  });
});

Deno.test("start() refuses a directory that is in use, without disturbing its user", async () => {
  await withTempDirectory(async (path) => {
    await withGroup({ size: 1, storeOf: fileStores(path) }, async (group) => {
      const leader = await groupLeader(group);

      await assertRejects(() => startOn(`${path}/${leader.id}`), StoreLockedError);

      await putAll(leader, ["after"]);
    });
  });
});

Deno.test("a storage failure stops the node with the error that its pending proposal gets", async () => {
  await withTempDirectory(async (path) => {
    let isFailing = false;
    await withGroup({ size: 1, storeOf: () => failingStore(path, () => isFailing) }, async (group) => {
      const leader = await groupLeader(group);
      await putAll(leader, KEYS);

      isFailing = true;
      const error = await raftError(putAll(leader, ["lost"]));

      assertEquals(error.code, "storage_failed");
      assertMatch(error.message, /The disk is gone/);
      assertEquals(await leader.server.stopped, error);

      isFailing = false;
      await assertNothingLost(group);
    });
  });
});

async function firstSegment(directory: string): Promise<string> {
  const names: string[] = [];
  for await (const { name } of Deno.readDir(directory)) {
    if (name.endsWith(".log")) names.push(name);
  }
  return `${directory}/${present(names.sort()[0], "a segment")}`;
}

/** Raises the format version in a segment's header, and fixes the header's checksum. */
function raiseFormatVersion(segment: Uint8Array): void {
  const versionAt = 8;
  const checksumAt = SEGMENT_HEADER_BYTES - 8;
  const view = new DataView(segment.buffer);
  view.setUint32(versionAt, FORMAT_VERSION + 1, true);
  view.setUint32(checksumAt, crc32(segment.subarray(0, checksumAt)), true);
}

/** A file store whose appends fail while `isFailing()` holds. */
function failingStore(directory: string, isFailing: () => boolean): RaftLogStore {
  const store = createFileLogStore(directory);
  return {
    ...store,
    append: (batch) => isFailing() ? Promise.reject(new Error("The disk is gone")) : store.append(batch),
  };
}
