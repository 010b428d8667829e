import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { type Clock, systemClock } from "../../base/mod.ts";
import { freePort } from "../../tests/kits/base/ports.ts";
import {
  clockOfRequests,
  fakeProblem,
  type FakeResponder,
  maskVolatile,
  runMain,
  startFakeNode,
} from "../../tests/kits/cli/cli_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { COMMAND_LINE } from "../../tests/wording/patterns/command_line.ts";
import { requestTo } from "./request.ts";

// Requests to a node.
const RETRYING = /retrying/;
const noAnswerWithinMessage = (timeout: string): string => `No node responded within ${timeout}`;
const tryLeaderMessage = (id: number, api: string): string => `Node ${id} is the Raft leader; try --api ${api}`;
const reportedByMessage = (api: string, requestId: string): string => `Reported by ${api}, request ${requestId}`;

const assertWording = wordingOf(import.meta.url);

const GET = ["kv", "get", "k"];
const PUT = ["kv", "put", "k", "v"];
const ADD = ["node", "add", "4", "h:1"];

/** The first answers with a problem, all others with this. */
function after(times: number, refusal: () => Response, answer: unknown = { value: "v" }): FakeResponder {
  return (_seen, count) => count <= times ? refusal() : Response.json(answer);
}

const repeated: Array<[string, string[], () => Response]> = [
  ["a read without a leader", GET, () => fakeProblem(503, "not_leader")],
  ["a read without a quorum", GET, () => fakeProblem(503, "no_quorum")],
  ["a read of unknown outcome", GET, () => fakeProblem(504, "outcome_unknown")],
  ["a read of a busy node", GET, () => fakeProblem(429, "busy")],
  ["a read that something before the node refused", GET, () => new Response("bad gateway", { status: 502 })],
  ["a change without a leader", PUT, () => fakeProblem(503, "not_leader")],
  ["a change of unknown outcome", PUT, () => fakeProblem(504, "outcome_unknown")],
  ["a change while the node stops", PUT, () => fakeProblem(503, "stopping")],
  ["a change of members without a leader", ADD, () => fakeProblem(503, "not_leader")],
];

for (const [name, line, refusal] of repeated) {
  Deno.test(`ctl repeats ${name}, under the same key`, async () => {
    await using node = startFakeNode(after(2, refusal));
    const { code } = await runMain(["ctl", "--api", node.api, ...line]);
    const keys = node.seen.map(({ headers }) => headers.get("idempotency-key"));

    assertEquals([code, node.seen.length], [0, 3]);
    assertEquals(new Set(keys).size, 1);
    assertEquals(keys[0] === null, line === GET);
  });
}

Deno.test("ctl tells a node how long a change may take to begin, and gives the only one that it asks all of the time", async () => {
  await using node = startFakeNode(() => Response.json({}));
  const api = `${node.api},127.0.0.1:${freePort()}`;
  const line = ["ctl", "--api", api, "-t", "60"];
  for (const command of [GET, PUT, ADD]) await runMain([...line, ...command]);

  const told = node.seen.map(({ headers }) => headers.get("x-pgraft-timeout-ms"));
  assertEquals(told.map((one) => one !== null), [false, true, true]);
  // A put can be repeated elsewhere, so half of the time is kept for that.
  assertEquals(told.map((one) => Number(one) > 30_000), [false, false, true]);
});

const final: Array<[string, string[], () => Response, number]> = [
  ["a missing key", GET, () => fakeProblem(404, "not_found"), 1],
  ["a missing token", GET, () => fakeProblem(401, "unauthorized"), 1],
  [
    "a compare-and-set that did not match",
    PUT,
    () => fakeProblem(412, "precondition_failed", { current: { value: "x" } }),
    1,
  ],
  ["a change of members of unknown outcome", ADD, () => fakeProblem(504, "outcome_unknown"), 4],
  ["a change of members while the node stops", ADD, () => fakeProblem(503, "stopping"), 1],
  ["what is no API", GET, () => new Response("<html>", { status: 404 }), 1],
];

for (const [name, line, refusal, code] of final) {
  Deno.test(`ctl does not repeat ${name}, and exits ${code}`, async (t) => {
    await using node = startFakeNode(() => refusal());
    const ended = await runMain(["ctl", "--api", node.api, ...line]);

    assertEquals([ended.code, ended.out, node.seen.length], [code, "", 1]);
    await assertWording(t, maskVolatile(ended.err));
  });
}

const refusedRetries: Array<[string[], number, string, number]> = [
  [PUT, 401, "unauthorized", 4],
  [PUT, 403, "forbidden", 4],
  [PUT, 409, "conflict", 4],
  [PUT, 413, "too_large", 4],
  [PUT, 412, "precondition_failed", 1],
  [GET, 401, "unauthorized", 1],
];

for (const [line, status, refusal, want] of refusedRetries) {
  Deno.test(`ctl exits ${want} when a ${line[1]} of unknown outcome is refused with ${status} on retry`, async () => {
    await using node = startFakeNode((_seen, count) =>
      count === 1 ? fakeProblem(504, "outcome_unknown") : fakeProblem(status, refusal)
    );
    const { code, err } = await runMain(["ctl", "--api", node.api, ...line]);
    const id = node.seen[0]?.headers.get("idempotency-key");

    assertEquals([code, node.seen.length], [want, 2]);
    assertStringIncludes(err, `Detail of ${refusal}`);
    assertEquals(/not known/.test(err), want === 4);
    assertEquals(err.includes(`pgraft ctl raft change ${id}`), want === 4);
  });
}

const exhausted: Array<[string, string[], () => Response, number]> = [
  ["no leader", GET, () => fakeProblem(503, "not_leader"), 3],
  ["no quorum for a change", PUT, () => fakeProblem(503, "no_quorum"), 3],
  ["an unknown outcome of a change", PUT, () => fakeProblem(504, "outcome_unknown"), 4],
  ["an unknown outcome of a read", GET, () => fakeProblem(504, "outcome_unknown"), 4],
];

for (const [name, line, refusal, code] of exhausted) {
  Deno.test(`ctl gives up at --timeout with ${name}, and exits ${code}`, async () => {
    await using node = startFakeNode(() => refusal());
    const clock = clockOfRequests(() => node.seen.length, 30_000);
    const ended = await runMain(["ctl", "--api", node.api, "-t", "60", ...line], { clock });

    assertEquals([ended.code, node.seen.length], [code, 2]);
  });
}

Deno.test("ctl names the leader, the node that spoke and the request, also when the last answer came too late", async () => {
  const leader = { id: 2, api: "10.0.0.2:8008" };
  await using node = startFakeNode((_seen, count) =>
    count === 1 ? fakeProblem(503, "not_leader", { leader }) : new Response(new ReadableStream())
  );
  const clock = clockOfRequests(() => node.seen.length, 59_900);
  const { err } = await runMain(["ctl", "--api", node.api, "-t60", ...GET], { clock });

  assertStringIncludes(err, tryLeaderMessage(leader.id, leader.api));
  assertStringIncludes(err, reportedByMessage(node.api, "c0ffee"));
});

Deno.test("ctl tells once that it is trying on, unless --quiet", async () => {
  for (const [flags, times] of [[[], 1], [["-q"], 0]] as const) {
    await using node = startFakeNode(after(3, () => fakeProblem(503, "no_quorum")));
    const { err } = await runMain(["ctl", "--api", node.api, ...flags, ...GET]);

    assertEquals(err.split(RETRYING).length - 1, times);
  }
});

/** A clock on which only the first attempt times out, and does so immediately. */
function clockWithOneTimeout(): Clock {
  let nowMs = 0;
  return {
    nowMs: () => nowMs,
    after: (delayMs, run) =>
      systemClock().after(nowMs === 0 ? 0 : delayMs, () => {
        nowMs += delayMs;
        run();
      }),
  };
}

/** Takes connections and answers nothing. */
async function withSilence<T>(run: (api: string) => Promise<T>): Promise<T> {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: freePort() });
  try {
    return await run(`127.0.0.1:${listener.addr.port}`);
  } finally {
    listener.close();
  }
}

Deno.test("ctl exits 4 when nobody answers a read in time", async () => {
  await withSilence(async (api) => {
    const { code, err } = await runMain(["ctl", "--api", api, "-t0.2", ...GET], { clock: clockWithOneTimeout() });

    assertEquals(code, 4);
    assertStringIncludes(err, noAnswerWithinMessage("200ms"));
    assertStringIncludes(err, api);
  });
});

Deno.test("ctl exits 4 when nobody answers a change in time, and says what that means", async () => {
  await withSilence(async (api) => {
    const { code, err } = await runMain(["ctl", "--api", api, "-t0.2", ...ADD], { clock: clockWithOneTimeout() });

    assertEquals(code, 4);
    assertMatch(err, COMMAND_LINE.outcomeUnknown);
    assertStringIncludes(err, "pgraft ctl raft change ");
  });
});

/** Breaks every connection once a request has come, and counts them. */
async function withBreaking<T>(run: (api: string, countRequests: () => number) => Promise<T>): Promise<number> {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: freePort() });
  let count = 0;
  const breaking = (async () => {
    for await (const connection of listener) {
      await connection.read(new Uint8Array(4096));
      count += 1;
      connection.close();
    }
  })();
  try {
    await run(`127.0.0.1:${listener.addr.port}`, () => count);
  } finally {
    listener.close();
    await breaking;
  }
  return count;
}

Deno.test("ctl sends a change of members once when the connection breaks, and exits 4", async () => {
  const count = await withBreaking(async (api) => {
    const { code, err } = await runMain(["ctl", "--api", api, ...ADD]);

    assertEquals(code, 4);
    assertMatch(err, COMMAND_LINE.outcomeUnknown);
  });

  assertEquals(count, 1);
});

Deno.test("ctl repeats a change with a key when the connection breaks", async () => {
  const count = await withBreaking(async (api, countRequests) => {
    const clock = clockOfRequests(countRequests, 30_000);
    const { code } = await runMain(["ctl", "--api", api, "-t60", ...PUT], { clock });

    assertEquals(code, 4);
  });

  assertEquals(count, 2);
});

Deno.test("ctl goes on to the next address when the first is dead", async () => {
  await using node = startFakeNode(() => Response.json({ value: "v" }));
  const api = `127.0.0.1:${freePort()},${node.api}`;
  const { code } = await runMain(["ctl", "--api", api, ...GET]);

  assertEquals([code, node.seen.length], [0, 1]);
});

Deno.test("ctl stays with the node that answered", async () => {
  await using first = startFakeNode(() => fakeProblem(503, "no_quorum"));
  await using second = startFakeNode(({ path }) =>
    Response.json(path === "/v1/cluster" ? { leader_id: 1, has_quorum: true } : {})
  );
  const api = `${first.api},${second.api}`;
  const { code } = await runMain(["ctl", "--api", api, "status"]);

  assertEquals([code, first.seen.length, second.seen.length], [0, 1, 2]);
});

Deno.test("ctl goes on to the next address when the first is silent", async () => {
  await withSilence(async (silent) => {
    await using node = startFakeNode(() => Response.json({ value: "v" }));
    const line = ["ctl", "--api", silent, "--api", node.api, "-t", "60", ...GET];
    const { code, out } = await runMain(line, { clock: clockWithOneTimeout() });

    assertEquals([code, out], [0, "v"]);
  });
});

Deno.test("ctl takes the addresses of the environment", async () => {
  await using node = startFakeNode(() => Response.json({ value: "v" }));
  const { code } = await runMain(["ctl", ...GET], { env: { PGRAFT_API: node.api } });

  assertEquals([code, node.seen.length], [0, 1]);
});

Deno.test("ctl shows the token of a file, and refuses one that others can read", async () => {
  await using node = startFakeNode(() => Response.json({ value: "v" }));
  const path = await Deno.makeTempFile();
  try {
    await Deno.writeTextFile(path, "token-of-sixteen-or-more\n");
    await Deno.chmod(path, 0o600);
    const line = ["ctl", "--api", node.api, "--token-file", path, ...GET];
    assertEquals((await runMain(line)).code, 0);
    const { headers } = node.seen[0] ?? {};
    assertEquals(headers?.get("authorization"), "Bearer token-of-sixteen-or-more");

    await Deno.chmod(path, 0o644);
    const refused = await runMain(line);
    assertEquals([refused.code, node.seen.length], [1, 1]);
    assertStringIncludes(refused.err, "chmod 600");
    assertEquals(refused.err.includes("sixteen"), false);
  } finally {
    await Deno.remove(path);
  }
});

Deno.test("ctl shows no token where none is given", async () => {
  await using node = startFakeNode(() => Response.json({ value: "v" }));
  await runMain(["ctl", "--api", node.api, ...GET]);

  assertEquals(node.seen[0]?.headers.has("authorization"), false);
});

Deno.test("ctl does not follow a node to another place", async () => {
  await using other = startFakeNode(() => Response.json({ value: "v" }));
  await using node = startFakeNode(() =>
    new Response(null, { status: 307, headers: { location: `http://${other.api}/v1/kv/k` } })
  );
  const { code } = await runMain(["ctl", "--api", node.api, ...GET]);

  assertEquals([code, other.seen.length], [1, 0]);
});

Deno.test("Ctrl-C ends a call with 130", async (t) => {
  await withSilence(async (api) => {
    const stopped = runMain(["ctl", "--api", api, "raft", "log", "tail"], {
      onListen: (interrupt) => queueMicrotask(interrupt),
    });
    const { code, err } = await stopped;

    assertEquals(code, 130);
    await assertWording(t, err);
  });
});

Deno.test("requestTo() escapes the path's parameters, and puts the others that are set into the query", () => {
  assertEquals(requestTo("GET /v1/kv/:key*", { key: "a/b?$&", stale: false }).path, "/v1/kv/a%2Fb%3F%24%26");
  assertEquals(requestTo("GET /v1/nodes/:id/logs", { id: 2, lines: 0, after: null }).path, "/v1/nodes/2/logs?lines=0");
});

Deno.test("requestTo() lets a dry run be repeated, but not the change itself", () => {
  const mayRepeat = (isDryRun: boolean): unknown[] => [
    requestTo("POST /v1/config", { body: { dry_run: isDryRun } }).isIdempotent,
    requestTo("DELETE /v1/backups/:backup", { backup: "b", dry_run: isDryRun }).isIdempotent,
  ];
  assertEquals([mayRepeat(true), mayRepeat(false)], [[true, true], [false, false]]);
});

Deno.test("the compiler refuses a request that does not fit its route", () => {
  // @ts-expect-error The path needs an ID.
  requestTo("GET /v1/nodes/:id", {});
  // @ts-expect-error The query has no such parameter.
  requestTo("GET /v1/slots", { member: 1 });
  // @ts-expect-error The body is required.
  requestTo("PUT /v1/nodes/:id/maintenance", { id: 1 });
  // @ts-expect-error The target is a number.
  requestTo("POST /v1/switchover", { body: { target: "node2" } });
});
