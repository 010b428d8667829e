// Tests how changes are delivered to watchers, with a real store on a fake node. Each put creates the next revision,
// from 1 on. A stream opens with a "progress" event for the revision after which it begins. The store keeps a bounded
// history of changes; a revision that has dropped out of it is "compacted".

import { assertEquals, assertThrows } from "@std/assert";
import type { ServerSentEventMessage } from "@std/http/server-sent-event-stream";
import * as v from "valibot";
import { Problem } from "../platform/http/problem.ts";
import type { NodeStage } from "../platform/lifecycle.ts";
import { createKvMachine } from "./machine.ts";
import { encodeKvOperation } from "./operation.ts";
import { KV_CHANGE_EVENT } from "./schemas.ts";
import { MAX_HISTORY_CHANGES } from "./store.ts";
import { MAX_WATCHERS, WatchHub } from "./watch_hub.ts";

/** More changes than the history holds, which is `MAX_HISTORY_CHANGES`. */
const MANY_CHANGES = 20_000;

type EventReader = ReadableStreamDefaultReader<ServerSentEventMessage>;

/** Watches the keys with `prefix` from the revision that follows `after`. Aborting `signal` disconnects. */
function watch({ hub }: FakeNode, { after = 0, prefix = "", signal = new AbortController().signal } = {}): EventReader {
  return hub.watch({ isWatched: (key) => key.startsWith(prefix), after, withPrevious: false, signal }).getReader();
}

/** Reads `count` events, or fewer if the stream closes. */
async function read(reader: EventReader, count: number): Promise<string[]> {
  const events: string[] = [];
  while (events.length < count) {
    const { done, value } = await reader.read();
    if (done) break;
    events.push(summarize(value));
  }
  return events;
}

function readUntilClosed(reader: EventReader): Promise<string[]> {
  return read(reader, Infinity);
}

function assertNoWatcherLeft(node: FakeNode): void {
  assertEquals(node.hub.list(), []);
  assertEquals(node.subscriptions(), 0);
}

Deno.test("a watcher gets the history and then new changes, once and in order", async () => {
  const node = fakeNode();
  node.put("a");
  node.put("b");

  const reader = watch(node, { after: 0 });
  const history = await read(reader, 3);
  const newChanges = read(reader, 2);
  node.put("c");
  node.put("d");

  assertEquals(history, ["progress 0", "1: a", "2: b"]);
  assertEquals(await newChanges, ["3: c", "4: d"]);
  await reader.cancel();
});

Deno.test("a watcher of a prefix does not fall behind because other keys change", async () => {
  const node = fakeNode();
  const reader = watch(node, { prefix: "x" });
  assertEquals(await read(reader, 1), ["progress 0"]);
  const nextEvent = read(reader, 1);

  for (let n = 0; n < MANY_CHANGES; n++) {
    node.put(`k${n % 10}`);
    // Let the watcher run at an interval well below `MAX_HISTORY_CHANGES`, before the history overflows.
    if (n % 5000 === 0) await Promise.resolve();
  }
  node.put("x");

  assertEquals(await nextEvent, [`${MANY_CHANGES + 1}: x`]);
  await reader.cancel();
});

Deno.test("a watcher that does not read is ended as soon as its next revision is compacted", async () => {
  const node = fakeNode();
  const reader = watch(node, { after: 0 });

  for (let n = 0; n < MANY_CHANGES; n++) node.put("k");

  assertNoWatcherLeft(node);
  // The watcher needed revision 1, and was ended by the very put that dropped it from the history.
  assertEquals(await readUntilClosed(reader), ["progress 0", "compacted, oldest 2"]);
});

Deno.test("a watcher of a compacted revision is ended at once", async () => {
  const node = fakeNode();
  for (let n = 0; n < MANY_CHANGES; n++) node.put("k");
  const oldest = MANY_CHANGES - MAX_HISTORY_CHANGES + 1;

  const reader = watch(node, { after: 5 });

  assertEquals(await readUntilClosed(reader), ["progress 5", `compacted, oldest ${oldest}`]);
  assertEquals(node.hub.list(), []);
});

Deno.test("a watcher of a future revision skips the changes before it", async () => {
  const node = fakeNode();
  const reader = watch(node, { after: 2 });
  const events = read(reader, 2);

  for (const key of ["a", "b", "c"]) node.put(key);

  assertEquals(await events, ["progress 2", "3: c"]);
  await reader.cancel();
});

Deno.test("a watcher is ended when the node stops", async () => {
  const node = fakeNode();
  const reader = watch(node);

  node.stop();

  assertEquals(await readUntilClosed(reader), ["progress 0", "stopping"]);
  assertNoWatcherLeft(node);
});

Deno.test("a watcher is ended when the node is removed", async () => {
  const node = fakeNode();
  const reader = watch(node);

  node.remove();
  node.put("last");

  assertEquals(await readUntilClosed(reader), ["progress 0", "stopping"]);
  assertNoWatcherLeft(node);
});

Deno.test("a watcher that cancels its stream is forgotten", async () => {
  const node = fakeNode();
  const reader = watch(node);
  node.put("a");
  await read(reader, 2);

  await reader.cancel();

  assertNoWatcherLeft(node);
});

Deno.test("a watcher that disconnects is forgotten", async () => {
  const node = fakeNode();
  const connection = new AbortController();
  const reader = watch(node, { signal: connection.signal });
  assertEquals(node.hub.list().length, 1);
  assertEquals(node.subscriptions(), 1);

  connection.abort();

  assertNoWatcherLeft(node);
  assertEquals(await readUntilClosed(reader), ["progress 0"]);
});

Deno.test("a watcher that has already disconnected is ended at once", async () => {
  const reader = watch(fakeNode(), { signal: AbortSignal.abort() });

  assertEquals(await readUntilClosed(reader), ["progress 0"]);
});

Deno.test("all watchers share one subscription, which ends with the last of them", async () => {
  const node = fakeNode();
  const readers = Array.from({ length: MAX_WATCHERS }, () => watch(node));
  assertEquals(node.subscriptions(), 1);

  for (const reader of readers) await reader.cancel();

  assertEquals(node.subscriptions(), 0);
});

Deno.test("a watcher beyond the limit is refused as busy", () => {
  const node = fakeNode();
  for (let n = 0; n < MAX_WATCHERS; n++) watch(node);

  const error = assertThrows(() => watch(node), Problem);

  assertEquals(error.code, "busy");
  node.stop();
});

Deno.test("a watcher that leaves a full node makes room for another", async () => {
  const node = fakeNode();
  const leaving = watch(node);
  for (let n = 1; n < MAX_WATCHERS; n++) watch(node);
  assertThrows(() => watch(node), Problem);

  await leaving.cancel();
  watch(node);

  assertEquals(node.hub.list().length, MAX_WATCHERS);
  node.stop();
});

/** An event in short form: "3: c" is a change of key "c" at revision 3. An "end" event is shown by its code. */
function summarize({ event, id, data = "" }: ServerSentEventMessage): string {
  const payload = JSON.parse(data);
  if (event === "change") return `${id}: ${v.parse(KV_CHANGE_EVENT, payload).changes.map(({ key }) => key).join(" ")}`;
  if (event === "progress") return `progress ${id}`;
  return event === "compacted" ? `compacted, oldest ${payload.oldest_revision}` : payload.code;
}

interface FakeNode {
  readonly hub: WatchHub;
  /** How many subscriptions to the node's changes the hub holds. */
  subscriptions(): number;
  put(key: string): void;
  stop(): void;
  /** Removes the node from its cluster. The hub notices that at the next change. */
  remove(): void;
}

function fakeNode(): FakeNode {
  const kv = createKvMachine();
  const listeners = new Set<() => void>();
  const stop = new AbortController();
  let stage: NodeStage = "running";
  const notify = (): void => {
    for (const listener of listeners) listener();
  };
  const hub = new WatchHub({
    get stage(): NodeStage {
      return stage;
    },
    signal: stop.signal,
    state: <S>() => kv as S,
    raft: {
      onChange: (listener) => {
        listeners.add(listener);
        return () => void listeners.delete(listener);
      },
    },
  });
  const put = (key: string): void => {
    const data = encodeKvOperation({ type: "put", key, value: "", returnPrevious: false });
    kv.applyOperation({ kind: "custom", data }, kv.getLastAppliedIndex() + 1);
    notify();
  };
  const remove = (): void => {
    stage = "removed";
  };
  return { hub, put, remove, stop: () => stop.abort(), subscriptions: () => listeners.size };
}
