// Tests how changes are delivered to watchers, with a real store on a fake node.

import { assert, assertEquals, assertThrows } from "@std/assert";
import type { ServerSentEventMessage } from "@std/http/server-sent-event-stream";
import { Problem } from "../platform/http/problem.ts";
import type { NodeStage } from "../platform/lifecycle.ts";
import { createKvMachine, type KvMachine } from "./machine.ts";
import { encodeKvOperation } from "./operation.ts";
import { KV_CHANGE_EVENT } from "./schemas.ts";
import { MAX_WATCHERS, WatchHub } from "./watch_hub.ts";
import * as v from "valibot";

/** An event in short form, such as "3: c" for a change of key "c" at revision 3. */
function summarize({ event, id, data = "" }: ServerSentEventMessage): string {
  const payload = JSON.parse(data);
  if (event === "change") return `${id}: ${v.parse(KV_CHANGE_EVENT, payload).changes.map(({ key }) => key).join(" ")}`;
  if (event === "progress") return `progress ${id}`;
  return event === "compacted" ? `oldest ${payload.oldest_revision}` : payload.code;
}

interface FakeNode {
  readonly kv: KvMachine;
  readonly hub: WatchHub;
  /** How many listen to the node. */
  listeners(): number;
  put(key: string, value?: string): void;
  become(stage: NodeStage): void;
  readonly stop: AbortController;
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
  const put = (key: string, value = ""): void => {
    const data = encodeKvOperation({ type: "put", key, value, returnPrevious: false });
    const index = kv.getLastAppliedIndex() + 1;
    kv.applyOperation({ kind: "custom", data }, index);
    notify();
  };
  const become = (next: NodeStage): void => {
    stage = next;
    put("last");
  };
  return { kv, hub, put, become, stop, listeners: () => listeners.size };
}

function watch(
  { hub }: FakeNode,
  after: number,
  { prefix = "", signal = new AbortController().signal } = {},
): ReadableStreamDefaultReader<ServerSentEventMessage> {
  return hub.watch({ isWatched: (key) => key.startsWith(prefix), after, withPrevious: false, signal }).getReader();
}

/** Reads up to `count` events, followed by "end" if the stream closes first. */
async function read(reader: ReadableStreamDefaultReader<ServerSentEventMessage>, count: number): Promise<string[]> {
  const chunks: string[] = [];
  while (chunks.length < count) {
    const { done, value } = await reader.read();
    if (done) return [...chunks, "end"];
    chunks.push(summarize(value));
  }
  return chunks;
}

Deno.test("a watcher gets earlier and later changes, once and in order", async () => {
  const node = fakeNode();
  node.put("a");
  node.put("b");
  const reader = watch(node, 0);

  assertEquals(await read(reader, 3), ["progress 0", "1: a", "2: b"]);

  const next = read(reader, 2);
  node.put("c");
  node.put("d");

  assertEquals(await next, ["3: c", "4: d"]);

  await reader.cancel();
  assertEquals([node.hub.list().length, node.listeners()], [0, 0]);
});

Deno.test("a watcher of a range gets only its changes, and others do not make it fall behind", async () => {
  const node = fakeNode();
  const reader = watch(node, 0, { prefix: "x" });

  assertEquals(await read(reader, 1), ["progress 0"]);

  const next = read(reader, 1);
  for (let n = 0; n < 20_000; n++) {
    node.put(`k${n % 10}`);
    if (n % 5000 === 0) await Promise.resolve();
  }

  node.put("x");
  assertEquals(await next, ["20001: x"]);

  await reader.cancel();
});

Deno.test("a watcher that does not read is told that it fell behind, and ended", async () => {
  const node = fakeNode();
  const reader = watch(node, 0);

  for (let n = 0; n < 20_000; n++) node.put("k");

  assertEquals([node.hub.list().length, node.listeners()], [0, 0]);
  assertEquals(await read(reader, 9), ["progress 0", "oldest 2", "end"]);
});

Deno.test("a watcher of a compacted revision is told so at once", async () => {
  const node = fakeNode();
  for (let n = 0; n < 20_000; n++) node.put("k");

  const reader = watch(node, 5);
  assertEquals(await read(reader, 9), ["progress 5", "oldest 3617", "end"]);
  assertEquals(node.hub.list().length, 0);
});

Deno.test("a watcher from a later revision gets that one first", async () => {
  const node = fakeNode();
  const reader = watch(node, 2);
  const next = read(reader, 2);

  for (const key of ["a", "b", "c"]) node.put(key);

  assertEquals(await next, ["progress 2", "3: c"]);

  await reader.cancel();
});

Deno.test("watchers are ended when the node stops, and when it is removed", async () => {
  const stopped = fakeNode();
  const first = watch(stopped, 0);
  stopped.stop.abort();

  assertEquals(await read(first, 9), ["progress 0", "stopping", "end"]);

  const removed = fakeNode();
  const second = watch(removed, 0);
  removed.become("removed");

  assertEquals(await read(second, 9), ["progress 0", "stopping", "end"]);
  assertEquals([stopped.listeners(), removed.listeners()], [0, 0]);
});

Deno.test("a watcher that disconnects is forgotten", async () => {
  const node = fakeNode();
  const disconnect = new AbortController();
  const reader = watch(node, 0, { signal: disconnect.signal });

  assertEquals([node.hub.list().length, node.listeners()], [1, 1]);

  disconnect.abort();
  assertEquals([node.hub.list().length, node.listeners()], [0, 0]);
  assertEquals(await read(reader, 9), ["progress 0", "end"]);

  const late = watch(node, 0, { signal: disconnect.signal });
  assertEquals(await read(late, 9), ["progress 0", "end"]);
});

Deno.test("more watchers than allowed are refused as busy, and later ones served", async () => {
  const node = fakeNode();
  const readers = Array.from({ length: MAX_WATCHERS }, () => watch(node, 0));

  assertEquals(node.listeners(), 1);

  const error = assertThrows(() => watch(node, 0), Problem);
  assertEquals(error.code, "busy");

  const [first] = readers;
  assert(first);

  await first.cancel();
  readers[0] = watch(node, 0);

  for (const reader of readers) await reader.cancel();

  assertEquals(node.listeners(), 0);
});
