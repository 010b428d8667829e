// Tests the server-sent events of GET /v1/watch. Each write to the key-value store creates the next revision, from 1
// on. An event's ID is a revision, and a stream opens with a "progress" event for the revision after which it begins.
//
// `withNode()` starts a single node without PostgreSQL, and `ask()` sends it an HTTP request.

import { assert, assertEquals, assertGreater, assertMatch } from "@std/assert";
import { type ApiTestNode, type TestJson, withNode } from "../../tests/kits/server/api/api_kit.ts";
import { waitFor } from "../../tests/kits/base/wait.ts";
import { HTTP_API } from "../../tests/wording/patterns/http_api.ts";
import { WatchHub } from "./watch_hub.ts";

/** Creates the revisions 1, 2 and 3. */
async function writeThreeRevisions({ ask }: ApiTestNode): Promise<void> {
  for (const value of ["1", "2", "3"]) await ask("PUT", "/v1/kv/a", { value });
}

/** Together, this many values of 800 kB outgrow the node's history of 32 MiB. */
const LARGE_WRITES = 40;

/** Makes the node forget ("compact") its oldest revisions. */
async function overflowHistory({ ask }: ApiTestNode): Promise<void> {
  const value = "x".repeat(800_000);
  for (let n = 0; n < LARGE_WRITES; n++) await ask("PUT", "/v1/kv/a", { value: value + n });
}

Deno.test("a watch is an event stream that must not be cached", () =>
  withNode(async (node) => {
    await using stream = await watch(node);

    assertEquals(stream.headers.get("content-type"), "text/event-stream");
    assertEquals(stream.headers.get("cache-control"), "no-store");
  }));

Deno.test("a watch begins after the current revision by default", () =>
  withNode(async (node) => {
    await node.ask("PUT", "/v1/kv/old", { value: "0" });

    await using stream = await watch(node);

    assertEquals(await stream.events(1), [{ event: "progress", id: "1", data: { revision: 1 } }]);
  }));

Deno.test("a watch reports each change under its prefix with the previous record", () =>
  withNode(async (node) => {
    await node.ask("PUT", "/v1/kv/old", { value: "0" });
    await using stream = await watch(node, "?prefix=a&previous=true");
    await stream.events(1); // Skips the opening "progress" event.

    await node.ask("PUT", "/v1/kv/a", { value: "1" }); // Revision 2
    await node.ask("PUT", "/v1/kv/b", { value: "1" }); // Revision 3, outside the prefix
    await node.ask("PUT", "/v1/kv/ab", { value: "2" }); // Revision 4
    await node.ask("DELETE", "/v1/kv/a"); // Revision 5

    const a = { key: "a", value: "1", create_revision: 2, mod_revision: 2, version: 1 };
    const ab = { key: "ab", value: "2", create_revision: 4, mod_revision: 4, version: 1 };
    const deletion = { type: "delete", key: "a", mod_revision: 5, previous: a };
    assertEquals(await stream.events(3), [
      { event: "change", id: "2", data: { revision: 2, changes: [{ type: "put", ...a, previous: null }] } },
      { event: "change", id: "4", data: { revision: 4, changes: [{ type: "put", ...ab, previous: null }] } },
      { event: "change", id: "5", data: { revision: 5, changes: [deletion] } },
    ]);
  }));

Deno.test("a watch from revision 1 replays the whole history", () =>
  withNode(async (node) => {
    await writeThreeRevisions(node);

    await using stream = await watch(node, "?from=1");
    const events = await stream.events(4);

    assertEquals(events.map(({ event }) => event), ["progress", "change", "change", "change"]);
    assertEquals(events.map(({ id }) => id), ["0", "1", "2", "3"]);
  }));

Deno.test("a watch from a later revision skips the earlier ones", () =>
  withNode(async (node) => {
    await writeThreeRevisions(node);

    await using stream = await watch(node, "?from=3&key=a");
    const events = await stream.events(2);

    assertEquals(events.map(({ event, id }) => [event, id]), [["progress", "2"], ["change", "3"]]);
  }));

Deno.test("a watch resumes after its Last-Event-ID, whatever revision its query names", () =>
  withNode(async (node) => {
    await writeThreeRevisions(node);

    await using stream = await watch(node, "?from=1", { "last-event-id": "2" });
    const events = await stream.events(2);

    assertEquals(events.map(({ event, id }) => [event, id]), [["progress", "2"], ["change", "3"]]);
  }));

Deno.test("a watch from a compacted revision is refused with the oldest available revision", () =>
  withNode(async (node) => {
    await overflowHistory(node);

    const { status, body } = await node.ask("GET", "/v1/watch?from=1");

    assertEquals(status, 410);
    assertEquals(body.code, "compacted");
    assertGreater(Number(body.oldest_revision), 1);
    assert(Number(body.oldest_revision) < LARGE_WRITES);
  }));

Deno.test("a watch can begin at the oldest revision that a refusal names", () =>
  withNode(async (node) => {
    await overflowHistory(node);
    const refusal = await node.ask("GET", "/v1/watch?from=1");
    const oldest = Number(refusal.body.oldest_revision);

    // No key is named "none", which keeps the large values out of the stream.
    await using stream = await watch(node, `?from=${oldest}&key=none`);
    const [progress] = await stream.events(1);

    assertEquals(progress?.id, String(oldest - 1));
  }));

Deno.test('a watch ends with the code "stopping" when the node stops', async () => {
  let remainingEvents: Promise<Event[]> = Promise.resolve([]);

  // The node stops when this callback returns.
  await withNode(async (node) => {
    const stream = await watch(node);
    await stream.events(1);
    remainingEvents = stream.events(Infinity);
  });
  const events = await remainingEvents;

  assertEquals(events.map(({ event }) => event), ["end"]);
  assertEquals(events[0]?.data.code, "stopping");
});

Deno.test("a node forgets the watchers that disconnect", () =>
  withNode(async (node) => {
    using watchers = observeWatchers();
    const streams = await Promise.all(Array.from({ length: 20 }, () => watch(node)));
    for (const stream of streams) await stream.events(1);
    assertEquals(watchers.count(), streams.length);

    for (const stream of streams) await stream.disconnect();

    await waitFor("no watcher is left", () => watchers.count() === 0);
    const laterWrite = await node.ask("PUT", "/v1/kv/a", { value: "" });
    assertEquals(laterWrite.status, 200);
  }));

Deno.test("a HEAD request leaves no watcher behind", () =>
  withNode(async ({ ask }) => {
    using watchers = observeWatchers();

    for (let n = 0; n < 20; n++) {
      const { status } = await ask("HEAD", "/v1/watch");
      assertEquals(status, 200);
    }

    await waitFor("no watcher is left", () => watchers.count() === 0);
    const laterWrite = await ask("PUT", "/v1/kv/a", { value: "" });
    assertEquals(laterWrite.status, 200);
  }));

Deno.test("a malformed watch is refused with the name of the invalid field", () =>
  withNode(async ({ ask }) => {
    const cases = [
      { query: "?from=0", detail: /^from: / },
      { query: "?from=x", detail: /^from: / },
      { query: "?previous=1", detail: /^previous: / },
      { query: "?prefix=a&key=b", detail: HTTP_API.mutuallyExclusive },
      { query: "", headers: { "last-event-id": "x" }, detail: /^Last-Event-ID: / },
    ];

    for (const { query, headers, detail } of cases) {
      const { status, body } = await ask("GET", `/v1/watch${query}`, undefined, headers);

      assertEquals(status, 400, query);
      assertEquals(body.code, "bad_request", query);
      assertMatch(String(body.detail), detail);
    }
  }));

/** An event of a stream. */
interface Event {
  readonly event: string;
  readonly id: string | null;
  readonly data: TestJson;
}

/** An open event stream, which is cancelled on disposal. */
interface Stream extends AsyncDisposable {
  readonly headers: Headers;
  /** Reads the next `count` events, or fewer if the stream ends. */
  events(count: number): Promise<Event[]>;
  disconnect(): Promise<void>;
}

/** Opens GET /v1/watch with this query, and asserts that it is accepted. */
async function watch(node: ApiTestNode, query = "", headers: Record<string, string> = {}): Promise<Stream> {
  const response = await node.fetch(`/v1/watch${query}`, { headers });
  assertEquals(response.status, 200);
  assert(response.body);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let unparsed = "";

  async function events(count: number): Promise<Event[]> {
    const found: Event[] = [];
    while (found.length < count) {
      // An empty line ends an event.
      const end = unparsed.indexOf("\n\n");
      if (end >= 0) {
        found.push(eventOf(unparsed.slice(0, end)));
        unparsed = unparsed.slice(end + "\n\n".length);
        continue;
      }
      const { done, value } = await reader.read();
      if (done) break;
      unparsed += value;
    }
    return found;
  }
  const disconnect = (): Promise<void> => reader.cancel();
  return { headers: response.headers, events, disconnect, [Symbol.asyncDispose]: disconnect };
}

/** Parses the `field:value` lines of one event. */
function eventOf(text: string): Event {
  const fields = new Map(
    text.split("\n").map((line) => {
      const at = line.indexOf(":");
      return [line.slice(0, at), line.slice(at + 1)];
    }),
  );
  return {
    event: fields.get("event") ?? "",
    id: fields.get("id") ?? null,
    data: JSON.parse(fields.get("data") ?? "{}"),
  };
}

/**
 * Counts a node's watchers, which the HTTP API does not show. Until it is disposed, it intercepts the opening of a
 * watch to get hold of the node's `WatchHub`.
 */
function observeWatchers(): Disposable & { count(): number } {
  const original = WatchHub.prototype.watch;
  const hubs = new Set<WatchHub>();
  WatchHub.prototype.watch = function (options): ReturnType<WatchHub["watch"]> {
    hubs.add(this);
    return original.call(this, options);
  };
  return {
    count(): number {
      const [hub] = hubs;
      assert(hub, "no watch has been opened");
      return hub.list().length;
    },
    [Symbol.dispose](): void {
      WatchHub.prototype.watch = original;
    },
  };
}
