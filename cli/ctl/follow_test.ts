// The commands that follow a stream of server-sent events, against a fake node. `ctl watch` (or `kv watch`) follows the
// key-value store, in which each write has a revision number. `ctl logs events` follows the cluster's events.

import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { freePort } from "../../tests/kits/base/ports.ts";
import {
  type FakeIoOptions,
  fakeProblem,
  type FakeResponder,
  maskVolatile,
  runMain,
  startFakeNode,
} from "../../tests/kits/cli/cli_kit.ts";
import { ctl } from "../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { EXIT } from "../framework/failure.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const HEADERS = { "content-type": "text/event-stream" };

/** Formats a server-sent event. */
function event(type: string, id: string | number, data: object): string {
  return `event:${type}\nid:${id}\ndata:${JSON.stringify(data)}\n\n`;
}

/** The event for a put at this revision: revision 7 sets the key "k7" to "v". */
function putAt(revision: number): string {
  const change = { type: "put", key: `k${revision}`, value: "v", mod_revision: revision };
  return event("change", revision, { revision, changes: [change] });
}

/** A response that ends after these events. */
function endingStream(...events: string[]): Response {
  return new Response(events.join(""), { headers: HEADERS });
}

/** A response that stays open after these events, until the client disconnects. */
function openStream(...events: string[]): Response {
  const bytes = new TextEncoder().encode(events.join(""));
  return new Response(new ReadableStream({ start: (controller) => controller.enqueue(bytes) }), { headers: HEADERS });
}

/** Presses Ctrl-C once the output contains `text`. */
function interruptAfter(text: string): FakeIoOptions {
  return {
    onOut: (out, interrupt) => {
      if (out.includes(text)) interrupt();
    },
  };
}

Deno.test("watch resumes after the last change when its stream breaks", async (t) => {
  const node: FakeResponder = (_request, requestNumber) =>
    requestNumber === 1
      ? endingStream(event("progress", 6, { revision: 6 }), putAt(7))
      : openStream(putAt(8), putAt(9));

  const { code, out, err, seen } = await ctl(["watch", "k"], node, interruptAfter("k9"));

  assertEquals(seen.map(({ path }) => path), ["/v1/watch?prefix=k", "/v1/watch?prefix=k"]);
  assertEquals(seen.map(({ headers }) => headers.get("last-event-id")), [null, "7"]);
  assertEquals(code, EXIT.interrupted);
  assertEquals(out, "7  put  k7  v\n8  put  k8  v\n9  put  k9  v\n");
  assertStringIncludes(err, "reconnecting");
  await assertWording(t, maskVolatile(err));
});

Deno.test("watch resumes on another node when its own stops", async () => {
  const first = startFakeNode(() => openStream(putAt(7)));
  await using second = startFakeNode(() => openStream(putAt(8)));
  const stopFirst = (): PromiseLike<void> => first[Symbol.asyncDispose]();

  const { code, out } = await runMain(["ctl", "--api", `${first.api},${second.api}`, "kv", "watch"], {
    onOut: (out, interrupt) => {
      if (out.includes("k8")) interrupt();
      else if (out.includes("k7")) void stopFirst();
    },
  });

  assertEquals(second.seen[0]?.headers.get("last-event-id"), "7");
  assertEquals(code, EXIT.interrupted);
  assertEquals(out, "7  put  k7  v\n8  put  k8  v\n");
});

const COMPACTED = { code: "compacted", detail: "Changes before 9 are gone" };
const REPORTS_OF_COMPACTION: Record<string, FakeResponder> = {
  "an HTTP error": () => fakeProblem(410, COMPACTED.code, COMPACTED),
  "an event": () => endingStream(`event:compacted\ndata:${JSON.stringify(COMPACTED)}\n\n`),
};

for (const [report, node] of Object.entries(REPORTS_OF_COMPACTION)) {
  Deno.test(`watch gives up when ${report} reports that its revision was compacted`, async (t) => {
    const { code, err, seen } = await ctl(["watch", "--from", "3"], node);

    assertEquals(code, EXIT.failure);
    assertEquals(seen.length, 1);
    assertMatch(err, /Changes before 9 are gone.*compacted/);
    assertStringIncludes(err, "kv list");
    await assertWording(t, maskVolatile(err));
  });
}

/** A revision that deletes a key with a control character. */
const DELETION = { revision: 4, changes: [{ type: "delete", key: "a\u0007", mod_revision: 4 }] };
const nodeWithDeletion = (): Response => openStream(event("change", DELETION.revision, DELETION));

Deno.test("watch --exact asks for one key instead of a prefix", async () => {
  const { seen } = await ctl(["watch", "a", "--exact", "--from", "4"], nodeWithDeletion, interruptAfter("\n"));

  assertEquals(seen[0]?.path, "/v1/watch?key=a&from=4");
});

Deno.test("watch prints a deletion with its key escaped", async () => {
  const { out } = await ctl(["watch", "a"], nodeWithDeletion, interruptAfter("\n"));

  assertEquals(out, "4  delete  a\\u0007\n");
});

Deno.test("watch --json prints whole revisions", async () => {
  const { out } = await ctl(["watch", "--json", "--previous"], nodeWithDeletion, interruptAfter("\n"));

  assertEquals(JSON.parse(out), DELETION);
});

/** The first event of a stream, which describes the node's current state. The IDs of events are arbitrary. */
const NOW_EVENT = event("now", "aaaaaaaa-4", {
  node: 1,
  stage: "running",
  leader_id: 2,
  term: 3,
  primary: 0,
  role: "follower",
  members: [1, 2],
  disk_full: false,
  phase: "unformed",
  epoch: 0,
  paused: false,
  mode: "quorum",
});
const LEADER_EVENT = event("leader", "aaaaaaaa-5", {
  node: 1,
  at_ms: 0,
  text: "node 2 leads in term 3",
  leader_id: 2,
  term: 3,
});

Deno.test("logs events passes its options on in one request", async () => {
  const args = ["logs", "events", "--once", "--last", "5", "--kind", "leader", "--kind", "phase"];

  const { seen } = await ctl(args, () => endingStream(NOW_EVENT, LEADER_EVENT));

  assertEquals(seen.map(({ path }) => path), ["/v1/events?last=5&kinds=leader%2Cphase&once=true"]);
});

Deno.test("logs events --once prints the past events on stdout, and the node's state on stderr", async (t) => {
  const { code, out, err } = await ctl(["logs", "events", "--once"], () => endingStream(NOW_EVENT, LEADER_EVENT));

  assertEquals(code, EXIT.ok);
  assertStringIncludes(out, "node 2 leads in term 3");
  assertStringIncludes(err, "Following node 1, which is running");
  await assertWording(t, out);
  await assertWording(t, maskVolatile(err));
});

Deno.test("logs events --once fails if the connection is lost before the last event", async () => {
  const node = startFakeNode(() => openStream(LEADER_EVENT));
  let stopping: PromiseLike<void> | undefined;
  const stopNode = (): void => {
    stopping ??= node[Symbol.asyncDispose]();
  };

  const { code } = await runMain(["ctl", "--api", node.api, "logs", "events", "--once"], { onOut: stopNode });
  await stopping;

  assertEquals(code, EXIT.failure);
});

Deno.test("logs events --json prints each event with its ID, even a notice of lost events", async () => {
  const node = (): Response => endingStream(event("lost", "aaaaaaaa-3", { lost: 3 }), LEADER_EVENT);

  const { out } = await ctl(["logs", "events", "--json", "--once"], node);

  const printed = out.trim().split("\n").map((line) => JSON.parse(line));
  assertEquals(printed.map(({ event }) => event), ["lost", "leader"]);
  assertEquals(printed.map(({ id }) => id), ["aaaaaaaa-3", "aaaaaaaa-5"]);
});

for (const command of ["kv watch", "logs events"]) {
  Deno.test(`${command} fails immediately if no node is listening`, async (t) => {
    const closedAddress = `127.0.0.1:${freePort()}`;

    const { code, err } = await runMain(["ctl", "--api", closedAddress, ...command.split(" ")]);

    assertEquals(code, EXIT.failure);
    assertStringIncludes(err, `Could not connect to pgraft at ${closedAddress}`);
    await assertWording(t, maskVolatile(err));
  });
}

// Related commands that send a single request.

const REQUESTS = [
  { line: "logs level", route: "GET /v1/log-level", body: null },
  { line: "logs level debug", route: "PUT /v1/log-level", body: { level: "debug" } },
  { line: "logs level configured", route: "PUT /v1/log-level", body: { level: null } },
  { line: "metrics reset", route: "POST /v1/metrics/reset", body: {} },
  { line: "kv compact 7", route: "POST /v3/kv/compaction", body: { revision: "7" } },
];

for (const { line, route, body } of REQUESTS) {
  Deno.test(`${line} sends ${route}`, async () => {
    const node = (): Response => Response.json({ level: "debug", configured: "info" });

    const { code, seen: [request] } = await ctl(line.split(" "), node);

    assertEquals(code, EXIT.ok);
    assertEquals(`${request?.method} ${request?.path}`, route);
    assertEquals(request?.body, body);
  });
}

Deno.test("logs level rejects an unknown level", async () => {
  const { code, err, seen } = await ctl(["logs", "level", "loud"], () => Response.json({}));

  assertEquals(code, EXIT.usage);
  assertEquals(seen, []);
  assertStringIncludes(err, "loud");
});
