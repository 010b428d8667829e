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

// ctl's HTTP client, against fake nodes. `node.seen` lists the requests that a fake received.
// Exit codes: 1 is a failure, 3 no quorum, 4 a timeout or an unknown outcome, 130 Ctrl-C.

const RETRYING = /retrying/;
const noAnswerWithinMessage = (timeout: string): string => `No node responded within ${timeout}`;
const tryLeaderMessage = (id: number, api: string): string => `Node ${id} is the Raft leader; try --api ${api}`;
const reportedByMessage = (api: string, requestId: string): string => `Reported by ${api}, request ${requestId}`;

const assertWording = wordingOf(import.meta.url);

const GET = ["kv", "get", "k"];
const PUT = ["kv", "put", "k", "v"];
const ADD = ["node", "add", "4", "h:1"];

/** Responds with `refusal` to the first `times` requests, and with `answer` afterwards. */
function failingFirst(times: number, refusal: () => Response, answer: unknown = { value: "v" }): FakeResponder {
  return (_seen, count) => count <= times ? refusal() : Response.json(answer);
}

const RETRIED: Array<[string, string[], () => Response]> = [
  ["a read without a leader", GET, () => fakeProblem(503, "not_leader")],
  ["a read without a quorum", GET, () => fakeProblem(503, "no_quorum")],
  ["a read of unknown outcome", GET, () => fakeProblem(504, "outcome_unknown")],
  ["a read of a busy node", GET, () => fakeProblem(429, "busy")],
  ["a read that a proxy rejected", GET, () => new Response("bad gateway", { status: 502 })],
  ["a change without a leader", PUT, () => fakeProblem(503, "not_leader")],
  ["a change of unknown outcome", PUT, () => fakeProblem(504, "outcome_unknown")],
  ["a change while the node stops", PUT, () => fakeProblem(503, "stopping")],
  ["a membership change without a leader", ADD, () => fakeProblem(503, "not_leader")],
];

for (const [name, args, refusal] of RETRIED) {
  Deno.test(`ctl retries ${name}, with the same idempotency key`, async () => {
    await using node = startFakeNode(failingFirst(2, refusal));
    const { code } = await runMain(["ctl", "--api", node.api, ...args]);
    const keys = node.seen.map(({ headers }) => headers.get("idempotency-key"));

    assertEquals([code, node.seen.length], [0, 3]);
    assertEquals(new Set(keys).size, 1);
    assertEquals(keys[0] === null, args === GET);
  });
}

Deno.test("ctl sends a timeout with each write, and the full timeout with one that it cannot retry", async () => {
  await using node = startFakeNode(() => Response.json({}));
  const api = `${node.api},127.0.0.1:${freePort()}`;
  const args = ["ctl", "--api", api, "-t", "60"];
  for (const command of [GET, PUT, ADD]) await runMain([...args, ...command]);

  const timeouts = node.seen.map(({ headers }) => headers.get("x-pgraft-timeout-ms"));
  assertEquals(timeouts.map((timeout) => timeout !== null), [false, true, true]);
  // A put can be repeated elsewhere, so half of the time is kept for that.
  assertEquals(timeouts.map((timeout) => Number(timeout) > 30_000), [false, false, true]);
});

const NOT_RETRIED: Array<[name: string, args: string[], refusal: () => Response, code: number]> = [
  ["a missing key", GET, () => fakeProblem(404, "not_found"), 1],
  ["a missing token", GET, () => fakeProblem(401, "unauthorized"), 1],
  [
    "a compare-and-set that did not match",
    PUT,
    () => fakeProblem(412, "precondition_failed", { current: { value: "x" } }),
    1,
  ],
  ["a membership change of unknown outcome", ADD, () => fakeProblem(504, "outcome_unknown"), 4],
  ["a membership change while the node stops", ADD, () => fakeProblem(503, "stopping"), 1],
  ["a response that is not from the API", GET, () => new Response("<html>", { status: 404 }), 1],
];

for (const [name, args, refusal, code] of NOT_RETRIED) {
  Deno.test(`ctl does not retry ${name}, and exits ${code}`, async (t) => {
    await using node = startFakeNode(() => refusal());
    const result = await runMain(["ctl", "--api", node.api, ...args]);

    assertEquals([result.code, result.out, node.seen.length], [code, "", 1]);
    await assertWording(t, maskVolatile(result.err));
  });
}

const REJECTED_RETRIES: Array<[args: string[], status: number, refusal: string, exitCode: number]> = [
  [PUT, 401, "unauthorized", 4],
  [PUT, 403, "forbidden", 4],
  [PUT, 409, "conflict", 4],
  [PUT, 413, "too_large", 4],
  [PUT, 412, "precondition_failed", 1],
  [GET, 401, "unauthorized", 1],
];

for (const [args, status, refusal, exitCode] of REJECTED_RETRIES) {
  Deno.test(`ctl exits ${exitCode} when a ${args[1]} of unknown outcome is refused with ${status} on retry`, async () => {
    await using node = startFakeNode((_seen, count) =>
      count === 1 ? fakeProblem(504, "outcome_unknown") : fakeProblem(status, refusal)
    );
    const { code, err } = await runMain(["ctl", "--api", node.api, ...args]);
    const id = node.seen[0]?.headers.get("idempotency-key");

    assertEquals([code, node.seen.length], [exitCode, 2]);
    assertStringIncludes(err, `Detail of ${refusal}`);
    assertEquals(/not known/.test(err), exitCode === 4);
    assertEquals(err.includes(`pgraft ctl raft change ${id}`), exitCode === 4);
  });
}

const TIMED_OUT: Array<[name: string, args: string[], refusal: () => Response, code: number]> = [
  ["no leader", GET, () => fakeProblem(503, "not_leader"), 3],
  ["no quorum for a change", PUT, () => fakeProblem(503, "no_quorum"), 3],
  ["an unknown outcome of a change", PUT, () => fakeProblem(504, "outcome_unknown"), 4],
  ["an unknown outcome of a read", GET, () => fakeProblem(504, "outcome_unknown"), 4],
];

for (const [name, args, refusal, code] of TIMED_OUT) {
  Deno.test(`ctl gives up at --timeout with ${name}, and exits ${code}`, async () => {
    await using node = startFakeNode(() => refusal());
    // Each request advances the clock by 30 s, so two use up the timeout.
    const clock = clockOfRequests(() => node.seen.length, 30_000);
    const result = await runMain(["ctl", "--api", node.api, "-t", "60", ...args], { clock });

    assertEquals([result.code, node.seen.length], [code, 2]);
  });
}

Deno.test("ctl reports the leader, node and request ID of the last error when a retry times out", async () => {
  const leader = { id: 2, api: "10.0.0.2:8008" };
  await using node = startFakeNode((_seen, count) =>
    count === 1 ? fakeProblem(503, "not_leader", { leader }) : new Response(new ReadableStream())
  );
  const clock = clockOfRequests(() => node.seen.length, 59_900);
  const { err } = await runMain(["ctl", "--api", node.api, "-t60", ...GET], { clock });

  assertStringIncludes(err, tryLeaderMessage(leader.id, leader.api));
  assertStringIncludes(err, reportedByMessage(node.api, "c0ffee"));
});

Deno.test("ctl prints its retry notice once, and not at all with --quiet", async () => {
  for (const [flags, times] of [[[], 1], [["-q"], 0]] as const) {
    await using node = startFakeNode(failingFirst(3, () => fakeProblem(503, "no_quorum")));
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

/** Runs a test against a port that accepts connections and never responds. */
async function withUnresponsiveServer<T>(run: (api: string) => Promise<T>): Promise<T> {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: freePort() });
  try {
    return await run(`127.0.0.1:${listener.addr.port}`);
  } finally {
    listener.close();
  }
}

Deno.test("ctl exits 4 when a read times out", async () => {
  await withUnresponsiveServer(async (api) => {
    const { code, err } = await runMain(["ctl", "--api", api, "-t0.2", ...GET], { clock: clockWithOneTimeout() });

    assertEquals(code, 4);
    assertStringIncludes(err, noAnswerWithinMessage("200ms"));
    assertStringIncludes(err, api);
  });
});

Deno.test("ctl exits 4 when a write times out, and explains that the outcome is unknown", async () => {
  await withUnresponsiveServer(async (api) => {
    const { code, err } = await runMain(["ctl", "--api", api, "-t0.2", ...ADD], { clock: clockWithOneTimeout() });

    assertEquals(code, 4);
    assertMatch(err, COMMAND_LINE.outcomeUnknown);
    assertStringIncludes(err, "pgraft ctl raft change ");
  });
});

/** Runs a test against a port that drops each connection after its request. Returns the number of requests. */
async function withDroppingServer<T>(run: (api: string, countRequests: () => number) => Promise<T>): Promise<number> {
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

Deno.test("ctl does not resend a membership change when the connection breaks, and exits 4", async () => {
  const count = await withDroppingServer(async (api) => {
    const { code, err } = await runMain(["ctl", "--api", api, ...ADD]);

    assertEquals(code, 4);
    assertMatch(err, COMMAND_LINE.outcomeUnknown);
  });

  assertEquals(count, 1);
});

Deno.test("ctl resends a put when the connection breaks", async () => {
  const count = await withDroppingServer(async (api, countRequests) => {
    const clock = clockOfRequests(countRequests, 30_000);
    const { code } = await runMain(["ctl", "--api", api, "-t60", ...PUT], { clock });

    assertEquals(code, 4);
  });

  assertEquals(count, 2);
});

Deno.test("ctl tries the next address when the first refuses the connection", async () => {
  await using node = startFakeNode(() => Response.json({ value: "v" }));
  const api = `127.0.0.1:${freePort()},${node.api}`;
  const { code } = await runMain(["ctl", "--api", api, ...GET]);

  assertEquals([code, node.seen.length], [0, 1]);
});

Deno.test("ctl sends later requests to the node that responded", async () => {
  await using first = startFakeNode(() => fakeProblem(503, "no_quorum"));
  await using second = startFakeNode(({ path }) =>
    Response.json(path === "/v1/cluster" ? { leader_id: 1, has_quorum: true } : {})
  );
  const api = `${first.api},${second.api}`;
  const { code } = await runMain(["ctl", "--api", api, "status"]);

  assertEquals([code, first.seen.length, second.seen.length], [0, 1, 2]);
});

Deno.test("ctl tries the next address when the first does not respond", async () => {
  await withUnresponsiveServer(async (unresponsive) => {
    await using node = startFakeNode(() => Response.json({ value: "v" }));
    const args = ["ctl", "--api", unresponsive, "--api", node.api, "-t", "60", ...GET];
    const { code, out } = await runMain(args, { clock: clockWithOneTimeout() });

    assertEquals([code, out], [0, "v"]);
  });
});

Deno.test("ctl reads the address from PGRAFT_API", async () => {
  await using node = startFakeNode(() => Response.json({ value: "v" }));
  const { code } = await runMain(["ctl", ...GET], { env: { PGRAFT_API: node.api } });

  assertEquals([code, node.seen.length], [0, 1]);
});

Deno.test("ctl sends the token from --token-file, and rejects a file that others can read", async () => {
  await using node = startFakeNode(() => Response.json({ value: "v" }));
  const path = await Deno.makeTempFile();
  try {
    await Deno.writeTextFile(path, "token-of-sixteen-or-more\n");
    await Deno.chmod(path, 0o600);
    const args = ["ctl", "--api", node.api, "--token-file", path, ...GET];
    assertEquals((await runMain(args)).code, 0);
    const { headers } = node.seen[0] ?? {};
    assertEquals(headers?.get("authorization"), "Bearer token-of-sixteen-or-more");

    await Deno.chmod(path, 0o644);
    const refused = await runMain(args);
    assertEquals([refused.code, node.seen.length], [1, 1]);
    assertStringIncludes(refused.err, "chmod 600");
    assertEquals(refused.err.includes("sixteen"), false);
  } finally {
    await Deno.remove(path);
  }
});

Deno.test("ctl sends no Authorization header without a token", async () => {
  await using node = startFakeNode(() => Response.json({ value: "v" }));
  await runMain(["ctl", "--api", node.api, ...GET]);

  assertEquals(node.seen[0]?.headers.has("authorization"), false);
});

Deno.test("ctl does not follow a redirect", async () => {
  await using other = startFakeNode(() => Response.json({ value: "v" }));
  await using node = startFakeNode(() =>
    new Response(null, { status: 307, headers: { location: `http://${other.api}/v1/kv/k` } })
  );
  const { code } = await runMain(["ctl", "--api", node.api, ...GET]);

  assertEquals([code, other.seen.length], [1, 0]);
});

Deno.test("ctl exits 130 when Ctrl-C interrupts a request", async (t) => {
  await withUnresponsiveServer(async (api) => {
    const stopped = runMain(["ctl", "--api", api, "raft", "log", "tail"], {
      onListen: (interrupt) => queueMicrotask(interrupt),
    });
    const { code, err } = await stopped;

    assertEquals(code, 130);
    await assertWording(t, err);
  });
});

Deno.test("requestTo() escapes path parameters, and puts the other defined parameters into the query", () => {
  assertEquals(requestTo("GET /v1/kv/:key*", { key: "a/b?$&", stale: false }).path, "/v1/kv/a%2Fb%3F%24%26");
  assertEquals(requestTo("GET /v1/nodes/:id/logs", { id: 2, lines: 0, after: null }).path, "/v1/nodes/2/logs?lines=0");
});

Deno.test("requestTo() marks a dry run as idempotent, but not the change itself", () => {
  const idempotencyOf = (isDryRun: boolean): unknown[] => [
    requestTo("POST /v1/config", { body: { dry_run: isDryRun } }).isIdempotent,
    requestTo("DELETE /v1/backups/:backup", { backup: "b", dry_run: isDryRun }).isIdempotent,
  ];
  assertEquals([idempotencyOf(true), idempotencyOf(false)], [[true, true], [false, false]]);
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
