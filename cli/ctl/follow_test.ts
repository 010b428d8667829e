import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { fakeProblem, type FakeResponder, maskVolatile, runMain, startFakeNode } from "../../tests/kits/cli/cli_kit.ts";
import { ctl } from "../../tests/kits/cli/ctl_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";

const assertWording = wordingOf(import.meta.url);

/** A response of server-sent events that ends after `text`, or stays open until the client disconnects. */
function stream(text: string, end: "ends" | "goes on" = "ends"): Response {
  const body = new ReadableStream<Uint8Array>({
    start(controller): void {
      controller.enqueue(new TextEncoder().encode(text));
      if (end === "ends") controller.close();
    },
  });
  return new Response(body, { headers: { "content-type": "text/event-stream" } });
}

/** The server-sent events of one put per revision: revision 7 sets the key `k7`. */
function changes(...revisions: number[]): string {
  return revisions.map((revision) => {
    const change = { type: "put", key: `k${revision}`, value: "v", mod_revision: revision };
    const data = JSON.stringify({ revision, changes: [change] });
    return `event:change\nid:${revision}\ndata:${data}\n\n`;
  }).join("");
}

Deno.test("ctl watch resumes after the last change when its stream breaks", async (t) => {
  const { code, out, err, seen } = await ctl(
    ["watch", "k"],
    (_seen, count) =>
      count === 1
        ? stream(`event:progress\nid:6\ndata:{"revision":6}\n\n${changes(7)}`)
        : stream(changes(8, 9), "goes on"),
    {
      onOut: (out, interrupt) => {
        if (out.includes("k9")) interrupt();
      },
    },
  );
  assertEquals([code, out], [130, "7  put  k7  v\n8  put  k8  v\n9  put  k9  v\n"]);
  await assertWording(t, maskVolatile(err));
  assertEquals(seen.map(({ path, headers }) => [path, headers.get("last-event-id")]), [
    ["/v1/watch?prefix=k", null],
    ["/v1/watch?prefix=k", "7"],
  ]);
});

Deno.test("ctl watch reconnects to another node when its own stops", async () => {
  await using second = startFakeNode(() => stream(changes(8), "goes on"));
  const first = startFakeNode(() => stream(changes(7), "goes on"));
  const { code, out } = await runMain(["ctl", "--api", `${first.api},${second.api}`, "kv", "watch"], {
    onOut: (out, interrupt) => {
      if (out.includes("k8")) interrupt();
      else if (out.includes("k7")) void first[Symbol.asyncDispose]();
    },
  });

  assertEquals([code, out], [130, "7  put  k7  v\n8  put  k8  v\n"]);
  assertEquals(second.seen[0]?.headers.get("last-event-id"), "7");
});

const COMPACTED: [string, FakeResponder][] = [
  ["an HTTP error", () => fakeProblem(410, "compacted", { detail: "Changes before 9 are gone" })],
  [
    "an event",
    () => stream('event:compacted\ndata:{"code":"compacted","detail":"Changes before 9 are gone"}\n\n'),
  ],
];

for (const [how, answer] of COMPACTED) {
  Deno.test(`ctl watch exits 1 when ${how} reports that the revision was compacted`, async (t) => {
    const { code, err, seen } = await ctl(["watch", "--from", "3"], answer);
    assertEquals([code, seen.length], [1, 1]);
    assertMatch(err, /Changes before 9 are gone.*compacted/);
    assertStringIncludes(err, "kv list");
    await assertWording(t, maskVolatile(err));
  });
}

Deno.test("ctl watch prints a deletion of an exact key, and whole revisions with --json", async () => {
  const revision = { revision: 4, changes: [{ type: "delete", key: "a\u0007", mod_revision: 4 }] };
  const event = `event:change\nid:4\ndata:${JSON.stringify(revision)}\n\n`;
  const watch = (line: string[]) =>
    ctl(line, () => stream(event, "goes on"), { onOut: (_out, interrupt) => interrupt() });
  const text = await watch(["watch", "a", "--exact", "--from", "4"]);
  assertEquals(text.out, "4  delete  a\\u0007\n");
  assertEquals(text.seen[0]?.path, "/v1/watch?key=a&from=4");

  const json = await watch(["watch", "--json", "--previous"]);
  assertEquals(JSON.parse(json.out), revision);
});

const LEADER =
  'event:leader\nid:aaaaaaaa-5\ndata:{"node":1,"at_ms":0,"text":"node 2 leads in term 3","leader_id":2,"term":3}\n\n';

Deno.test("ctl logs events --once prints past events and exits", async (t) => {
  const { code, out, err, seen } = await ctl(
    ["logs", "events", "--once", "--last", "5", "--kind", "leader", "--kind", "phase"],
    () =>
      stream(
        `event:now\nid:aaaaaaaa-4\ndata:{"node":1,"stage":"running","leader_id":2,"term":3,"primary":0,"role":"follower","members":[1,2],"disk_full":false,"phase":"unformed","epoch":0,"paused":false,"mode":"quorum"}\n\n${LEADER}`,
      ),
  );
  assertEquals(code, 0);
  await assertWording(t, out);
  await assertWording(t, maskVolatile(err));
  assertEquals(seen.map(({ path }) => path), ["/v1/events?last=5&kinds=leader%2Cphase&once=true"]);
});

Deno.test("ctl logs events --once fails if the connection is lost before the last event", async () => {
  const node = startFakeNode(() => stream(LEADER, "goes on"));
  let stopping: PromiseLike<void> | undefined;
  const { code } = await runMain(["ctl", "--api", node.api, "logs", "events", "--once"], {
    onOut: () => {
      stopping ??= node[Symbol.asyncDispose]();
    },
  });

  await stopping;

  assertEquals(code, 1);
});

Deno.test("ctl logs events --json reports lost events, and prints each event's ID", async () => {
  const { out } = await ctl(
    ["logs", "events", "--json", "--once"],
    () => stream(`event:lost\nid:aaaaaaaa-3\ndata:{"lost":3}\n\n${LEADER}`),
  );
  const lines = out.trim().split("\n").map((line) => JSON.parse(line));

  assertEquals(lines.map(({ event, id }) => [event, id]), [["lost", "aaaaaaaa-3"], ["leader", "aaaaaaaa-5"]]);
});

for (const line of [["kv", "watch"], ["logs", "events"]]) {
  Deno.test(`ctl ${line.join(" ")} fails immediately if no node is listening`, async (t) => {
    const node = startFakeNode(() => fakeProblem(404, "not_found"));

    await node[Symbol.asyncDispose]();
    const { code, err } = await runMain(["ctl", "--api", node.api, ...line]);

    assertEquals(code, 1);
    await assertWording(t, maskVolatile(err));
  });
}

Deno.test("ctl logs level, metrics reset and kv compact send the matching requests", async () => {
  const cases: [string[], string, unknown][] = [
    [["logs", "level"], "GET /v1/log-level", null],
    [["logs", "level", "debug"], "PUT /v1/log-level", { level: "debug" }],
    [["logs", "level", "configured"], "PUT /v1/log-level", { level: null }],
    [["metrics", "reset"], "POST /v1/metrics/reset", {}],
    [["kv", "compact", "7"], "POST /v3/kv/compaction", { revision: "7" }],
  ];
  for (const [line, route, body] of cases) {
    const { code, seen } = await ctl(line, () => Response.json({ level: "debug", configured: "info" }));
    const [request] = seen;
    assertEquals([code, `${request?.method} ${request?.path}`], [0, route]);
    assertEquals(request?.body, body);
  }
});

Deno.test("ctl logs level rejects an unknown level", async () => {
  const invalid = await ctl(["logs", "level", "loud"], () => Response.json({}));
  assertEquals([invalid.code, invalid.seen.length], [2, 0]);
  assert(invalid.err.includes("loud"));
});
